// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// abort ends the lease here and now and begins to silence the instance. The gate
// is told first. release: the epoch is then released in the log.
func (m *machine) abort(now clock.Instant, reason string, release bool) {
	h := &m.hold
	f := &m.fence
	draining := m.phase == phaseDraining
	if m.phase == phasePromoting { // nobody has served since the grant
		f.since = min(f.since, h.took)
	}
	drained := draining && reason == f.reason
	m.lease = m.lease.Ended()
	m.over = max(m.over, m.lease.Epoch())
	m.setRole(RoleStandby)
	m.phase = phaseFencing
	f.since = min(f.since, now.Add(-m.ailing()))
	f.release = f.release || release
	if f.reason == "" || draining {
		f.reason = reason
	}
	if f.waiting {
		f.waiting = false
		m.do(actStopWaiting{}) // the role has cut what the gate had
	}
	m.ended = f.reason
	if drained {
		m.logf("epoch %d is ending: %s", m.lease.Epoch(), f.reason)
	} else {
		m.warnf("epoch %d is ending: %s", m.lease.Epoch(), f.reason)
	}
	if !h.touched || m.gone(now) {
		m.silenced(now)
		return
	}
	f.demoting = false // an earlier one, which drains, is not waited for
	f.demoteAt = now
	if h.promoting {
		// A Promote and a Demote that overtake each other could leave the instance
		// promoted: wait a moment for the cancelled call to return.
		m.do(actCancelPromote{})
		f.demoteAt = now.Add(h.margin / 4)
	}
	switch {
	case !m.mayKill():
	case m.gateFences:
		f.killAt = now // to restart it: Demote succeeds without reaching the server
	case f.sick:
		f.killAt = now.Add(h.margin / 2)
	default:
		// The others wait for the end of the lease anyway: until then a slow
		// instance may obey.
		f.killAt = max(now.Add(h.margin/2), m.lease.FenceAt(h.margin/2))
	}
}

// mayKill reports whether the instance may be killed at the end of the current lease. If the gate
// is the fence, only an instance that lost the lease because it failed or stopped responding may.
func (m *machine) mayKill() bool {
	failed := m.status.State == pb.InstanceState_INSTANCE_STATE_FAILED ||
		m.status.State == pb.InstanceState_INSTANCE_STATE_DOWN
	return m.canKill && (!m.gateFences || m.fence.sick && failed)
}

func (m *machine) demote(mode pb.DemoteMode, deadline, timeout time.Duration) {
	m.calls++
	m.fence.call = m.calls
	m.fence.demoting = true
	m.fence.demoteAt = never
	m.fence.clean = !m.hold.promoting
	m.do(actDemote{
		epoch:    m.lease.Epoch(),
		call:     m.calls,
		mode:     mode,
		idle:     m.fence.idle,
		deadline: deadline,
		timeout:  timeout,
	})
}

// gone reports whether the process that may have been promoted is certainly gone.
// A report that is about as old as the end of a Promote call proves nothing: the
// call may have reached a process that came after.
func (m *machine) gone(now clock.Instant) bool {
	return m.status.Gone && !m.hold.promoting && now > m.hold.promoteEnd.Add(goneSettle)
}

func (m *machine) tickFencing(now clock.Instant) {
	f := &m.fence
	if m.gone(now) {
		m.silenced(now)
		return
	}
	if now >= f.demoteAt && !f.demoting {
		limit := m.hold.margin
		if f.tries > 0 {
			// It is late already. An instance that takes longer than the margin would
			// never be silenced, and never be a candidate again.
			limit = max(limit, m.profile.Lease)
		}
		m.demote(pb.DemoteMode_DEMOTE_MODE_ABORT, limit, limit)
	}
	if now >= f.killAt && !f.killing {
		f.killing = true
		f.killAt = never
		if m.gateFences {
			m.warnf("epoch %d: killing the failed model server", m.lease.Epoch())
		} else {
			m.warnf("epoch %d: demote failed; killing the model server", m.lease.Epoch())
		}
		m.do(actKill{epoch: m.lease.Epoch(), reason: f.reason, timeout: max(m.hold.margin, time.Second)})
	}
}

// promoteReturned goes on when the last Promote call under the epoch is out of
// the way. That the process was seen to be gone is not enough then: the call may
// have reached the one that came after it.
func (m *machine) promoteReturned(now clock.Instant) {
	// A Demote that was sent before Promote returned proves nothing.
	if f := &m.fence; !f.demoting || !f.clean {
		f.demoting = false
		f.demoteAt = now
	}
}

// apply goes on after Demote.
func (e evDemoted) apply(m *machine, now clock.Instant) {
	if e.call == m.clean.call {
		m.cleaned(now, e)
		return
	}
	f := &m.fence
	if e.epoch != m.lease.Epoch() || e.call != f.call || !f.demoting {
		return
	}
	f.demoting = false
	if newer, ok := newestOf(e.err); ok {
		// It is silent under this epoch, but who promoted it under a newer one?
		e.err = nil
		defer m.soil(newer)
	}
	switch m.phase {
	case phaseDraining:
		if e.err != nil {
			m.abort(now, f.reason, f.release)
			m.warnf("epoch %d: the instance could not drain: %v", e.epoch, e.err)
			return
		}
		if !f.clean {
			m.abort(now, f.reason, f.release) // Promote may have overtaken Demote
			return
		}
		m.drained(now)
	case phaseFencing:
		switch {
		case e.err != nil:
			m.demoteErr = e.err
			f.demoteAt = now.Add(retry.Delay(f.tries, firstRetry, lastRetry))
			f.tries++
			if f.tries == 1 {
				m.warnf("epoch %d: demote failed: %v", e.epoch, e.err)
			}
			if m.mayKill() && (f.sick || onlyKill(e.err)) {
				f.killAt = min(f.killAt, now)
			}
		case f.clean:
			m.silenced(now)
		case !m.hold.promoting:
			f.demoteAt = now
		}
	}
}

// onlyKill reports whether an instance has said that it cannot be demoted otherwise.
func onlyKill(err error) bool { return errors.Is(err, preset.ErrUnsupported) }

// apply goes on after the fence of last resort.
func (e evKilled) apply(m *machine, now clock.Instant) {
	f := &m.fence
	if m.clean.killing && e.call == m.clean.call {
		m.cleanKilled(now, e.err)
		return
	}
	if e.epoch != m.lease.Epoch() || m.phase != phaseFencing {
		return
	}
	f.killing = false
	if e.err == nil {
		m.silenced(now)
		return
	}
	m.warnf("epoch %d: cannot kill the model server: %v", e.epoch, e.err)
	f.tries++
	f.killAt = now.Add(retry.Delay(f.tries, firstRetry, lastRetry))
}

// silenced: the lease is over and the instance does nothing under its epoch.
func (m *machine) silenced(now clock.Instant) {
	f := &m.fence
	m.phase = phaseFenced
	m.clean.needed = false
	m.silent = max(m.silent, m.lease.Epoch())
	f.demoteAt = never
	f.killAt = never
	lost := ""
	if f.sick {
		lost = input.RecordText(f.reason)
	}
	for _, id := range f.waiters {
		m.do(actAnswer{id: id, response: &pb.FenceResponse{Fenced: true, Reason: lost}})
	}
	asked := len(f.waiters) > 0
	f.waiters = nil
	m.logf("epoch %d is fenced", m.lease.Epoch())
	switch {
	case f.inLog:
		m.toIdle()
	case f.release || !asked: // nobody is there to hand over, as when the leader has changed
		f.releaseAt = now
	default:
		f.releaseAt = now.Add(handoverWait)
	}
}

func (m *machine) tickFenced(now clock.Instant) {
	f := &m.fence
	if now < f.releaseAt || f.releasing {
		return
	}
	f.releasing = true
	reason := input.RecordText(f.reason)
	if !f.release && !f.sick {
		reason = input.Clean(reason, hastate.MaxTextBytes-len(election.NoHandover)) + election.NoHandover
	}
	m.do(actRelease{timeout: m.hold.call, cmd: &pb.Release{
		Group: m.group, Holder: m.node, Epoch: m.lease.Epoch(), Reason: reason, PromoteFailed: f.promoteFailed,
		DetectMs: clock.Millis(now.Sub(f.since)),
	}})
}

// apply goes on after a Release proposal.
func (e evReleased) apply(m *machine, now clock.Instant) {
	if m.phase != phaseFenced || e.epoch != m.lease.Epoch() {
		return
	}
	f := &m.fence
	f.releasing = false
	if e.outcome != unknown {
		m.toIdle()
		return
	}
	f.tries++
	f.releaseAt = now.Add(retry.Delay(f.tries, firstRetry, lastRetry))
}

// toIdle: the log knows that the epoch is over.
func (m *machine) toIdle() {
	m.phase = phaseIdle
	m.lease = m.lease.Ended()
	for _, id := range m.handoffs {
		m.do(actAnswer{id: id})
	}
	m.handoffs = nil
}

// apply answers a Fence, at once or when the instance is silent.
func (e evFence) apply(m *machine, now clock.Instant) {
	epoch := e.req.GetEpoch()
	f := &m.fence
	no := func(format string, args ...any) {
		m.do(actAnswer{id: e.id, response: &pb.FenceResponse{Reason: fmt.Sprintf(format, args...)}})
	}
	if epoch != 0 && epoch == m.pause.epoch {
		m.cutPaused(now)
	}
	switch {
	case epoch != 0 && epoch == m.silent:
		m.do(actAnswer{id: e.id, response: &pb.FenceResponse{Fenced: true}})
	case epoch == 0 || epoch != m.lease.Epoch() || m.phase == phaseIdle:
		no("this node does not hold epoch %d; its latest epoch is %d", epoch, m.lease.Epoch())
	case len(f.waiters) >= maxWaiters:
		no("%d requests to fence epoch %d are already waiting", len(f.waiters), epoch)
	default:
		f.waiters = append(f.waiters, e.id)
		reason := cmp.Or(e.req.GetReason(), "fenced by request of the leader")
		limit := time.Duration(e.req.GetDrainMs()) * time.Millisecond
		switch {
		case m.phase == phaseDraining && limit == 0:
			m.abort(now, reason, f.release)
		case m.phase == phaseDraining:
			f.release = false // as for a node that stops: who asks hands over
		case m.phase == phaseFencing:
		default:
			m.drain(now, limit, reason, e.req.GetTo())
		}
	}
}

// apply forgets who waited for an answer. What was begun goes on.
func (e evForgone) apply(m *machine, _ clock.Instant) {
	if i := slices.Index(m.fence.waiters, e.id); i >= 0 {
		m.fence.waiters = slices.Delete(m.fence.waiters, i, i+1)
		m.do(actAnswer{id: e.id, response: &pb.FenceResponse{Reason: "the caller stopped waiting"}})
	}
}

// apply gives up the lease in good order, and for good.
func (e evHandoff) apply(m *machine, now clock.Instant) {
	m.stopping = true
	m.leaving = e.reason
	if m.phase == phaseIdle || len(m.handoffs) >= maxWaiters {
		m.do(actAnswer{id: e.id})
		return
	}
	m.handoffs = append(m.handoffs, e.id)
	if m.phase == phasePromoting || m.phase == phaseServing {
		m.fence.release = true
		m.drain(now, e.drain, e.reason, "")
	} // else it ends already; a leader that has asked for that hands over, and a Release would come in its way
}

// apply gives up the lease at once, and for good.
func (evStop) apply(m *machine, now clock.Instant) {
	m.stopping = true
	m.fence.release = true
	switch {
	case m.held():
		m.abort(now, cmp.Or(m.leaving, election.ReasonEnded), true)
	case m.phase == phaseFenced:
		m.fence.releaseAt = min(m.fence.releaseAt, now)
	}
}

func isFenced(err error) bool { return errors.Is(err, hastate.ErrFenced) }

// newestOf is the newest epoch that a server that refuses an older one knows.
func newestOf(err error) (uint64, bool) {
	var fenced *hastate.FencedError
	if !errors.As(err, &fenced) {
		return 0, isFenced(err)
	}
	return fenced.NewestEpoch, true
}
