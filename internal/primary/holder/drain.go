// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// drain lets the instance finish its work for at most limit, and then ends the lease. The lease is
// renewed meanwhile. If the instance is not serving, or limit allows no time, the lease ends at
// once. successor is the node that takes over, or empty if that is not known.
func (m *machine) drain(now clock.Instant, limit time.Duration, reason, successor string) {
	if m.phase != phaseServing || limit <= 0 {
		m.abort(now, reason)
		return
	}
	m.phase = phaseDraining
	m.fence.since = min(m.fence.since, now)
	m.fence.reason = reason
	m.fence.drainStart = now
	m.fence.drainEnd = now.Add(limit)
	m.fence.successor = successor
	m.setRole(RoleDraining)
	m.logf("epoch %d: draining the instance for at most %v: %s", m.lease.Epoch(), limit, reason)

	// Without a gate, tell the instance to drain now. With one, first wait for the gate's requests.
	if !m.gated {
		m.scheduleDrainDemote(now)
		return
	}
	m.fence.call = m.nextCall()
	m.fence.awaitingGate = true
	m.emit(actAwaitIdle{call: m.fence.call, limit: limit})
}

// minShutdownDrain is the least time that a server gets for its requests when it shuts down by
// itself. No operator chose the moment or the timeout, so it is as long as new requests can safely
// wait, with a third of the default hold time left for the promotion.
const minShutdownDrain = 20 * time.Second

// followShutdown lets a server that is shutting down finish its requests, and then releases the
// lease.
func (m *machine) followShutdown(now clock.Instant) {
	limit := time.Duration(min(m.record.GetPolicy().GetDrainMs(), hastate.MaxDrainMillis)) * time.Millisecond
	m.fence.release = true
	m.drain(now, max(limit, minShutdownDrain), reasonShutdown, "")
}

const reasonShutdown = "the model server is shutting down"

// scheduleDrainDemote schedules the Demote that tells the instance to finish its work.
func (m *machine) scheduleDrainDemote(now clock.Instant) {
	m.fence.demoteAt = now
	if m.hold.promoting {
		// A Promote in flight could overtake the Demote. Cancel it, and demote when it has
		// returned, or after the margin at the latest.
		m.emit(actCancelPromote{})
		m.fence.demoteAt = now.Add(m.hold.margin)
	}
}

// apply continues a drain once the gate has no request left, or the drain's time is up.
func (e evIdle) apply(m *machine, now clock.Instant) {
	if !m.fence.awaitingGate || e.call != m.fence.call {
		return // that wait was abandoned
	}
	m.fence.awaitingGate = false
	m.fence.gateIdle = e.idle
	m.scheduleDrainDemote(now)
}

// apply cancels a drain that is still waiting for the gate.
func (e evCancelDrain) apply(m *machine, now clock.Instant) {
	if why := m.whyDrainIsFinal(now, e.epoch); why != "" {
		m.emit(actAnswer{id: e.id, response: &peerpb.CancelDrainResponse{Reason: why}})
		return
	}

	// Fail the waiting Fence requests, and answer the operator.
	for _, id := range m.fence.waiters {
		m.emit(actAnswer{id: id, response: &peerpb.FenceResponse{Reason: reasonCancelled}})
	}
	m.emit(actAnswer{id: e.id, response: &peerpb.CancelDrainResponse{Serves: true}})
	m.emit(actStopWaiting{})
	m.logf("epoch %d continues: %s", m.lease.Epoch(), reasonCancelled)

	// Serve again. Unless the log is known to have the Serving record, propose it again: a result
	// that came during the drain was ignored.
	m.fence = freshFence()
	m.phase = phaseServing
	m.hold.announcing = false
	if !m.hold.announced {
		m.hold.announceAt = now
	}
	m.setRole(RolePrimary)
}

// whyDrainIsFinal returns why the drain of an epoch cannot be canceled, or empty if it can. An
// instance that was told to finish its work never acts under that epoch again.
func (m *machine) whyDrainIsFinal(now clock.Instant, epoch uint64) string {
	switch {
	case m.phase != phaseDraining || epoch != m.lease.Epoch():
		return fmt.Sprintf("%s is not draining under epoch %d", m.node, epoch)
	case m.stopping:
		return "the node is stopping"
	case m.fence.reason == reasonShutdown:
		return reasonShutdown
	case now >= m.lease.FenceAt(m.hold.margin):
		return "the primary's lease is expiring"
	case !m.fence.awaitingGate && !m.gated:
		return fmt.Sprintf("%s has no gate (--gate-listen), so its model server was told to drain immediately", m.node)
	case !m.fence.awaitingGate:
		return fmt.Sprintf(
			"the requests on %s have finished, and its model server is already being told to drain", m.node)
	}
	return ""
}

const reasonCancelled = "an operator canceled the switchover"

// maxCancelled is how many cancelled switchovers a holder remembers.
const maxCancelled = 10

// noteCancelled keeps a canceled switchover for the history. The log has no record of it, because
// nothing was granted.
func (h *Holder) noteCancelled(drain *pb.Drain, epoch uint64, now time.Time) {
	transition := &pb.Transition{
		Group:       h.cfg.Group,
		Kind:        pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
		Outcome:     pb.TransitionOutcome_TRANSITION_OUTCOME_CANCELLED,
		From:        h.cfg.NodeID,
		To:          drain.GetTo(),
		EpochBefore: epoch,
		Epoch:       epoch,
		Reason:      drain.GetReason(),
		EndedUnixMs: now.UnixMilli(),
		GrantMs:     drain.GetForMs(),
		Detail:      reasonCancelled,
	}
	if h.cfg.Spare {
		// A spare may cancel a switchover itself, without an operator.
		transition.Detail = "the switchover was canceled"
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	kept := h.cancelled[:min(len(h.cancelled), maxCancelled-1)]
	h.cancelled = append([]*pb.Transition{transition}, kept...)
}

// Cancelled returns the latest canceled switchovers away from this node, newest first. The caller
// must not change them.
func (h *Holder) Cancelled() []*pb.Transition {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.cancelled
}

// tickDraining tells the instance to drain when that is due, and keeps its lease timer running.
func (m *machine) tickDraining(now clock.Instant) {
	if now >= m.fence.demoteAt && !m.fence.demoting {
		left := max(m.fence.drainEnd.Sub(now), time.Millisecond)
		m.demote(pb.DemoteMode_DEMOTE_MODE_DRAIN, left, left+m.hold.margin)
	}

	// Keep refreshing the instance's lease timer, or it would cut its work when that expires. A
	// refresh is a Promote call and may overtake the Demote, which is then no proof of silence.
	if m.mayRefreshWhileDraining() && now >= m.hold.refreshAt {
		m.fence.conclusive = false
		m.tickRefresh(now)
	}
}

// mayRefreshWhileDraining reports whether a drain is waiting for the gate or for the instance, with
// no Promote call in flight.
func (m *machine) mayRefreshWhileDraining() bool {
	return (m.fence.demoting || m.fence.awaitingGate) && !m.hold.promoting
}

// endDrained ends a lease whose instance has finished its work.
func (m *machine) endDrained(now clock.Instant) {
	m.endLease()
	m.endReason = m.fence.reason
	m.markSilenced(now)
}
