// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// drain lets the instance finish its work under the lease, which goes on being
// renewed, and then ends it. to may be empty.
func (m *machine) drain(now clock.Instant, limit time.Duration, reason, to string) {
	if m.phase != phaseServing || limit <= 0 {
		m.abort(now, reason, m.fence.release)
		return
	}
	f := &m.fence
	m.phase = phaseDraining
	f.since = min(f.since, now)
	f.reason = reason
	f.begun = now
	f.end = now.Add(limit)
	f.to = to
	m.setRole(RoleDraining)
	m.logf("epoch %d: draining the instance for at most %v: %s", m.lease.Epoch(), limit, reason)
	if !m.gated {
		m.finish(now)
		return
	}
	m.calls++
	f.call = m.calls
	f.waiting = true
	m.do(actAwaitIdle{call: m.calls, limit: limit})
}

// minShutdownDrain is the least time that a server gets for its requests when it shuts down by
// itself. No operator chose the moment or the timeout, so it is as long as new requests can safely
// wait, with a third of the default hold time left for the promotion.
const minShutdownDrain = 20 * time.Second

// followShutdown lets a server that is shutting down finish its requests, and then releases the
// lease.
func (m *machine) followShutdown(now clock.Instant) {
	limit := time.Duration(min(m.rec.GetPolicy().GetDrainMs(), hastate.MaxDrainMillis)) * time.Millisecond
	m.fence.release = true
	m.drain(now, max(limit, minShutdownDrain), reasonShutdown, "")
}

const reasonShutdown = "the model server is shutting down"

// finish has the instance end what it still does.
func (m *machine) finish(now clock.Instant) {
	m.fence.demoteAt = now
	if m.hold.promoting {
		m.do(actCancelPromote{}) // Demote follows when it has returned
		m.fence.demoteAt = now.Add(m.hold.margin)
	}
}

// apply goes on when the gate has nothing more to do, or may wait no longer.
func (e evIdle) apply(m *machine, now clock.Instant) {
	if f := &m.fence; f.waiting && e.call == f.call {
		f.waiting = false
		f.idle = e.idle
		m.finish(now)
	}
}

// apply takes a drain back while only the gate waits. An instance that was told to end its work
// never acts under that epoch again.
func (e evCancelDrain) apply(m *machine, now clock.Instant) {
	f := &m.fence
	no := func(format string, args ...any) {
		m.do(actAnswer{id: e.id, response: &pb.CancelDrainResponse{Reason: fmt.Sprintf(format, args...)}})
	}
	switch {
	case m.phase != phaseDraining || e.epoch != m.lease.Epoch():
		no("%s is not draining under epoch %d", m.node, e.epoch)
	case m.stopping:
		no("the node is stopping")
	case f.reason == reasonShutdown:
		no(reasonShutdown)
	case now >= m.lease.FenceAt(m.hold.margin):
		no("the primary's lease is expiring")
	case !f.waiting && !m.gated:
		no("%s has no gate (--gate-listen), so its model server was told to drain immediately", m.node)
	case !f.waiting:
		no("the requests on %s have finished, and its model server is already being told to drain", m.node)
	default:
		for _, id := range f.waiters {
			m.do(actAnswer{id: id, response: &pb.FenceResponse{Reason: reasonCancelled}})
		}
		m.do(actAnswer{id: e.id, response: &pb.CancelDrainResponse{Serves: true}})
		m.do(actStopWaiting{})
		m.logf("epoch %d continues: %s", m.lease.Epoch(), reasonCancelled)
		m.fence = freshFence()
		m.phase = phaseServing
		m.hold.serving = false
		if !m.hold.served {
			m.hold.serveAt = now
		}
		m.setRole(RolePrimary)
	}
}

const reasonCancelled = "an operator canceled the switchover"

// maxCancelled is how many cancelled switchovers a holder remembers.
const maxCancelled = 10

// noteCancelled keeps what the history shows of a switchover that was cancelled. The log has no
// record of it: nothing was granted, and older nodes would not know one.
func (h *Holder) noteCancelled(d *pb.Drain, epoch uint64, now time.Time) {
	t := &pb.Transition{
		Group:       h.cfg.Group,
		Kind:        pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
		Outcome:     pb.TransitionOutcome_TRANSITION_OUTCOME_CANCELLED,
		From:        h.cfg.NodeID,
		To:          d.GetTo(),
		EpochBefore: epoch,
		Epoch:       epoch,
		Reason:      d.GetReason(),
		EndedUnixMs: now.UnixMilli(),
		GrantMs:     d.GetForMs(),
		Detail:      reasonCancelled,
	}
	if h.cfg.Spare { // it may have done so itself
		t.Detail = "the switchover was canceled"
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.cancelled = append([]*pb.Transition{t}, h.cancelled[:min(len(h.cancelled), maxCancelled-1)]...)
}

// Cancelled are the newest switchovers from here that were cancelled, the last one first. Nobody
// may change them.
func (h *Holder) Cancelled() []*pb.Transition {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.cancelled
}

func (m *machine) tickDraining(now clock.Instant) {
	f := &m.fence
	if now >= f.demoteAt && !f.demoting {
		left := max(f.end.Sub(now), time.Millisecond)
		m.demote(pb.DemoteMode_DEMOTE_MODE_DRAIN, left, left+m.hold.margin)
	}
	if (f.demoting || f.waiting) && now >= m.hold.touchAt && !m.hold.promoting {
		// An instance that counts the lease itself would cut off its work at the end
		// of what it has counted. A Demote that such a repetition may have overtaken
		// proves nothing: another one follows it.
		f.clean = false
		m.tickTouch(now)
	}
}

// drained ends a lease whose instance has finished its work.
func (m *machine) drained(now clock.Instant) {
	m.lease = m.lease.Ended()
	m.over = max(m.over, m.lease.Epoch())
	m.setRole(RoleStandby)
	m.ended = m.fence.reason
	m.silenced(now)
}
