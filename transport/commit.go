// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"fmt"
	"sync"

	"github.com/hashicorp/raft"
)

// Haste is how soon the followers are to know that an entry is committed. Raft alone tells
// them with its next append, up to twice its CommitTimeout later.
type Haste int

const (
	// InPassing is for what nobody waits for at another node: they hear of it with the next
	// append, a quiet time later at the most.
	InPassing Haste = iota
	// Soon is as Raft does.
	Soon
	// AtOnce costs a message to each follower.
	AtOnce
)

// commits is what the node has said of its commits.
type commits struct {
	mu sync.Mutex
	// index is the newest that is known here to be committed. Guarded by mu.
	index uint64
	// matters is the newest of them that was not left to the next append. Guarded by mu.
	matters uint64
	// wanted is the newest that a follower is known to wait for. Guarded by mu.
	wanted uint64
	// tell is up to where the followers are to be told now. Guarded by mu.
	tell uint64
	// news is closed and replaced when tell grows. Guarded by mu.
	news chan struct{}
}

// announced returns up to where to tell now, and a channel that is closed when that grows.
func (c *commits) announced() (uint64, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.tell, c.news
}

// idle reports whether commit may be told later to a peer that was told up to told, and
// returns the newest that may be told.
func (c *commits) idle(commit, told uint64) (newest uint64, idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index, commit <= told || commit <= c.index && c.matters <= told
}

// announce is called with mu held.
func (c *commits) announce(index uint64) {
	c.matters = max(c.matters, index)
	if index > c.tell {
		c.tell = index
		close(c.news)
		c.news = make(chan struct{})
	}
}

// Committed tells the transport that entries up to index are committed, and how soon the
// followers are to know of those that are new. On a node that does not lead it has no effect.
// It does not wait.
func (t *Transport) Committed(index uint64, haste Haste) {
	alone := t.logEnd.isAlone()
	c := &t.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.index
	c.index = max(before, index)
	switch {
	case haste == AtOnce, c.wanted > before, haste == Soon && alone: // Raft's call may be kept: see keep
		c.announce(index)
	case haste == Soon:
		c.matters = max(c.matters, index)
	}
}

// Wanted says that a follower waits until it has applied the entries up to index.
func (t *Transport) Wanted(index uint64) {
	c := &t.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wanted = max(c.wanted, index)
	if c.matters < index && index <= c.index {
		c.announce(index)
	}
}

// announce tells the peer what is announced, and sends what this node writes now and what asks for
// an answer, until the pipeline ends.
func (l *pipeline) announce() {
	for {
		index, news := l.p.t.commits.announced()
		l.send.Lock()
		err := l.tellCommit(index)
		l.send.Unlock()
		if err != nil {
			return // the pipeline is poisoned
		}
		select {
		case <-news:
		case e := <-l.early:
			l.send.Lock()
			err := l.sendEarly(e)
			l.send.Unlock()
			if err != nil {
				return
			}
		case <-l.probes:
			l.send.Lock()
			err := l.sendProbe()
			l.send.Unlock()
			if err != nil {
				return
			}
		case <-l.ctx.Done():
			return
		}
	}
}

// tellCommit sends that entries up to index are committed, as far as the peer was sent
// them and unless it was told so. Called with send held.
func (l *pipeline) tellCommit(index uint64) error {
	if l.commitOf(index) <= l.told.commit || !l.p.t.opts.Serving() || l.gathers() {
		return nil
	}
	return l.append(nil, index, nil)
}

// append sends an append of which Raft does not know, with the entries that follow those that were
// sent, or without any. Raft is told of the answer when stored is closed; nil: at once. Called with
// send held.
func (l *pipeline) append(entries []*raft.Log, committed uint64, stored <-chan struct{}) error {
	r := &raft.AppendEntriesRequest{
		RPCHeader: l.header, Term: l.told.term, Leader: l.leader, Entries: entries,
		PrevLogEntry: l.told.last, PrevLogTerm: l.told.lastTerm, LeaderCommitIndex: l.commitOf(committed),
	}
	f := newFuture(l, r, &raft.AppendEntriesResponse{})
	f.stored = stored
	if err := l.transmit(f); err != nil {
		return fmt.Errorf("an append of %d entries: %w", len(entries), err)
	}
	return nil
}

// commitOf is what the peer may be told to be committed when entries up to index are. Called
// with send held.
func (l *pipeline) commitOf(index uint64) uint64 {
	// What the peer has behind the entries that it was sent has not been compared. And index
	// may come from the log of a later term, whose entries are others than those that were
	// sent from here. While this node leads, its log is the one that it has sent: so leadership
	// is looked at after index was got.
	if index = min(index, l.told.last); index <= l.told.commit || !l.p.t.watch.surelyLeads(l.told.term) {
		return l.told.commit
	}
	return index
}
