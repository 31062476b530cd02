// SPDX-License-Identifier: Apache-2.0

package api

import pb "github.com/hastate/hastate/proto/hastate/v1"

// sharedMember is one watch of a stream.
type sharedMember struct {
	*sessionReader
	id uint64
	// window is how many bytes of events the client has room for. An event may take more.
	window int64
	// told is up to which revision the client knows that it is complete.
	told uint64
	// begun is set once the client knows that changes follow.
	begun bool
	// due is set if the client is to be told how far the watch is.
	due bool
	// queued is set while it is in ready or in late.
	queued bool
	// ended is set once it is no longer among the watches.
	ended bool
}

// What comes after tell.
const (
	isDone  = iota // until its topic has news, or the client more room
	hasMore        // nothing will wake the stream for it
	isLate         // it is behind its topic
)

// tell adds what the watch is to be told now, as much as there is room for.
func (m *sharedMember) tell(b *sharedBatch) (next int, err error) {
	if m.late() { // also without room: the node may forget them before there is some
		notices, behind, err := m.changes.look()
		if behind || err != nil {
			return isLate, err
		}
		m.keep(notices)
	}
	if m.window <= 0 && (m.listing || m.begun) {
		return isDone, nil
	}
	if m.listing {
		events, err := m.page(m.window)
		for _, e := range events {
			m.window -= b.list(m.id, m.sending(e).of(e))
		}
		return hasMore, err
	}
	if !m.begun {
		m.begun = true
		m.told = m.began
		b.begin(m.id, m.began)
		return hasMore, nil
	}
	if m.late() {
		events, err := m.kept(min(m.window, maxEventBytes))
		for _, e := range events {
			m.window -= b.change(m.id, e, m.sending(e))
			m.told = e.GetRevision()
		}
		return hasMore, err
	}
	notices, behind, err := m.changes.look()
	if behind || err != nil {
		return isLate, err
	}
	if !m.change(b, m.merge(notices)) {
		return hasMore, nil
	}
	if m.due && m.told < m.changes.seen {
		m.told = m.changes.seen
		b.reach(m.id, m.told)
	}
	m.due = false
	return isDone, nil
}

// change tells of changes, the first of them in any case. all: there was room for all;
// otherwise the subscription goes back to the first one that there was none for.
func (m *sharedMember) change(b *sharedBatch, events []*pb.SessionEvent) (all bool) {
	for i, e := range events {
		if i > 0 && (m.window <= 0 || b.full()) {
			m.changes.seen = m.told
			return false
		}
		m.window -= b.change(m.id, e, m.sending(e))
		m.told = e.GetRevision()
	}
	m.forget()
	return true
}
