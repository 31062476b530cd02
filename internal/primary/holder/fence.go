// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// abort ends the lease at once and begins to silence the instance. The gate is told first.
func (m *machine) abort(now clock.Instant, reason string) {
	// A drain that ends for the reason that began it is planned, and is logged without a warning.
	wasDraining := m.phase == phaseDraining
	planned := wasDraining && reason == m.fence.reason
	if m.phase == phasePromoting {
		// No instance has served since the grant, so the outage counts from then.
		m.fence.since = min(m.fence.since, m.hold.takenAt)
	}

	// Stop acting under the epoch.
	m.endLease()
	m.phase = phaseFencing
	if m.fence.awaitingGate {
		// Stop waiting for the gate's requests, because the role STANDBY cuts them.
		m.fence.awaitingGate = false
		m.emit(actStopWaiting{})
	}

	// Record when the trouble began, and why. An earlier reason stands, unless it was a drain's.
	m.fence.since = min(m.fence.since, now.Add(-m.ailingFor()))
	if m.fence.reason == "" || wasDraining {
		m.fence.reason = reason
	}
	m.endReason = m.fence.reason
	if planned {
		m.logf("epoch %d is ending: %s", m.lease.Epoch(), m.fence.reason)
	} else {
		m.warnf("epoch %d is ending: %s", m.lease.Epoch(), m.fence.reason)
	}

	// An instance that was never promoted, or whose process is gone, is silent already.
	if !m.hold.mayBePromoted || m.gone(now) {
		m.markSilenced(now)
		return
	}
	m.scheduleSilencing(now)
}

// abortAndRelease is abort, and has the epoch released as soon as the instance is silent.
func (m *machine) abortAndRelease(now clock.Instant, reason string) {
	m.fence.release = true
	m.abort(now, reason)
}

// abortRefused aborts after the log has refused a proposal under the current epoch. It asks for a
// release only if that is still the group's newest epoch.
func (m *machine) abortRefused(now clock.Instant, newest uint64, reason string) {
	if newest == m.lease.Epoch() {
		m.fence.release = true
	}
	m.abort(now, reason)
}

// endLease invalidates the lease permanently, and takes the role back from the gate.
func (m *machine) endLease() {
	m.lease = m.lease.Ended()
	m.endedEpoch = max(m.endedEpoch, m.lease.Epoch())
	m.setRole(RoleStandby)
}

// scheduleSilencing decides when the instance is demoted, and when it is killed.
func (m *machine) scheduleSilencing(now clock.Instant) {
	m.fence.demoting = false // do not wait for an earlier Demote that drains
	m.fence.demoteAt = now
	if m.hold.promoting {
		// A Promote that overtakes the Demote would leave the instance promoted. Wait a moment
		// for the canceled call to return.
		m.emit(actCancelPromote{})
		m.fence.demoteAt = now.Add(m.hold.margin / 4)
	}

	if !m.mayKill() {
		return
	}
	switch {
	case m.gateFences:
		// Here the kill only restarts a failed server. It cannot wait for Demote to fail, because
		// with the gate as the fence, Demote succeeds without reaching the server.
		m.fence.killAt = now
	case m.fence.unhealthy:
		// The instance itself is in trouble, so Demote gets little time.
		m.fence.killAt = now.Add(m.hold.margin / 2)
	default:
		// The leader waits for the lease to expire anyway, so a slow instance has until then.
		m.fence.killAt = max(now.Add(m.hold.margin/2), m.lease.FenceAt(m.hold.margin/2))
	}
}

// mayKill reports whether the instance may be killed at the end of the current lease. If the gate
// is the fence, only an instance that lost the lease because it has failed may.
func (m *machine) mayKill() bool {
	if !m.canKill || m.fence.timedOut {
		return false
	}
	if !m.gateFences {
		return true
	}
	return m.fence.unhealthy && tracker.KillsPrimary(m.status.State, m.status.Cause)
}

// demote has the loop call Demote for the current epoch. deadline is the time that the instance is
// given to stop, and timeout bounds the call.
func (m *machine) demote(mode pb.DemoteMode, deadline, timeout time.Duration) {
	m.fence.call = m.nextCall()
	m.fence.demoting = true
	m.fence.demoteAt = never
	m.fence.conclusive = !m.hold.promoting
	m.emit(actDemote{
		epoch:    m.lease.Epoch(),
		call:     m.fence.call,
		mode:     mode,
		idle:     m.fence.gateIdle,
		deadline: deadline,
		timeout:  timeout,
	})
}

// gone reports whether the process that may have been promoted is certainly gone. A report
// during or just after a Promote call proves nothing: the call may have reached a new process.
func (m *machine) gone(now clock.Instant) bool {
	return m.status.Gone && !m.hold.promoting && now > m.hold.promoteReturnedAt.Add(goneSettle)
}

// tickFencing demotes and kills the instance when those are due, until it is silent.
func (m *machine) tickFencing(now clock.Instant) {
	if m.gone(now) {
		m.markSilenced(now)
		return
	}
	if now >= m.fence.killAt && m.hold.stopsByItself() && m.hasNotReacted() {
		m.fence.timedOut = true
		m.fence.killAt = never
	}
	if m.fence.timedOut && !m.hold.promoting && now >= m.hold.timerBound {
		// Its own timer has stopped it. It is a candidate again once it has confirmed that.
		m.markSilenced(now)
		m.markUnclean(m.lease.Epoch())
		return
	}

	if now >= m.fence.demoteAt && !m.fence.demoting {
		limit := m.hold.margin
		if m.fence.tries > 0 {
			// A retry is late already, so it gets more time. Otherwise an instance that needs
			// longer than the margin would never be silenced, and never be a candidate again.
			limit = max(limit, m.profile.Lease)
		}
		m.demote(pb.DemoteMode_DEMOTE_MODE_ABORT, limit, limit)
	}

	if now >= m.fence.killAt && !m.fence.killing {
		m.fence.killing = true
		m.fence.killAt = never
		if m.gateFences {
			m.warnf("epoch %d: killing the failed model server", m.lease.Epoch())
		} else {
			m.warnf("epoch %d: demote failed; killing the model server", m.lease.Epoch())
		}
		m.emit(actKill{epoch: m.lease.Epoch(), reason: m.fence.reason, timeout: max(m.hold.margin, time.Second)})
	}
}

// hasNotReacted reports whether the instance's last word is that it is a working primary. One that runs
// would have reported the end of its lease.
func (m *machine) hasNotReacted() bool {
	works := m.status.State == pb.InstanceState_INSTANCE_STATE_READY ||
		m.status.State == pb.InstanceState_INSTANCE_STATE_DRAINING
	return m.unresponsive() || (works && m.status.Role == pb.Role_ROLE_PRIMARY)
}

// demoteAfterPromote schedules a Demote now that the last Promote call of an ended epoch has
// returned. That call may have overtaken an earlier Demote, or have reached a new process after the
// old one was reported gone. Only a conclusive Demote in flight makes another unnecessary.
func (m *machine) demoteAfterPromote(now clock.Instant) {
	if m.fence.demoting && m.fence.conclusive {
		return
	}
	m.fence.demoting = false
	m.fence.demoteAt = now
}

// apply handles the result of a Demote call.
func (e evDemoted) apply(m *machine, now clock.Instant) {
	if e.call == m.cleanup.call {
		m.afterCleanupDemote(now, e)
		return
	}
	if e.epoch != m.lease.Epoch() || e.call != m.fence.call || !m.fence.demoting {
		return // the call is outdated
	}
	m.fence.demoting = false

	// An instance that refuses the epoch as stale is silent under it.
	err := e.err
	newerEpoch, stale := refusedAsStale(err)
	if stale {
		err = nil
	}
	switch m.phase {
	case phaseDraining:
		m.afterDrainDemote(now, err)
	case phaseFencing:
		m.afterFencingDemote(now, err)
	}

	// Such an instance may still be promoted under the newer epoch, so it needs a cleanup. This
	// comes last, because markSilenced clears that need.
	if stale {
		m.markUnclean(newerEpoch)
	}
}

// afterDrainDemote ends the lease once the instance has drained or has failed to.
func (m *machine) afterDrainDemote(now clock.Instant, err error) {
	switch {
	case err != nil:
		m.abort(now, m.fence.reason)
		m.warnf("epoch %d: the instance could not drain: %v", m.lease.Epoch(), err)
	case !m.fence.conclusive:
		// A Promote may have overtaken the Demote, so the instance is demoted again.
		m.abort(now, m.fence.reason)
	default:
		m.endDrained(now)
	}
}

// afterFencingDemote marks the instance as silent, or schedules the next attempt to silence it.
func (m *machine) afterFencingDemote(now clock.Instant, err error) {
	switch {
	case err != nil:
		m.demoteErr = err
		m.fence.demoteAt = now.Add(retry.Delay(m.fence.tries, firstRetry, lastRetry))
		m.fence.tries++
		if m.fence.tries == 1 {
			m.warnf("epoch %d: demote failed: %v", m.lease.Epoch(), err)
		}

		// Kill the instance without further delay if another Demote is unlikely to succeed.
		retryIsFutile := m.fence.unhealthy || demoteUnsupported(err)
		if m.mayKill() && retryIsFutile {
			m.fence.killAt = min(m.fence.killAt, now)
		}
	case m.fence.conclusive:
		// The Demote has succeeded, and no Promote can have overtaken it.
		m.markSilenced(now)
	case !m.hold.promoting:
		// A Promote may have overtaken the Demote, and has returned since. If it were still in
		// flight, demoteAfterPromote would schedule the next Demote.
		m.fence.demoteAt = now
	}
}

// demoteUnsupported reports whether Demote failed because only a kill can silence the instance.
func demoteUnsupported(err error) bool { return errors.Is(err, preset.ErrUnsupported) }

// apply handles the result of a kill, and retries one that failed.
func (e evKilled) apply(m *machine, now clock.Instant) {
	if m.cleanup.killing && e.call == m.cleanup.call {
		m.afterCleanupKill(now, e.err)
		return
	}
	if e.epoch != m.lease.Epoch() || m.phase != phaseFencing {
		return
	}
	m.fence.killing = false
	if e.err == nil {
		m.markSilenced(now)
		return
	}
	m.warnf("epoch %d: cannot kill the model server: %v", e.epoch, e.err)
	m.fence.tries++
	m.fence.killAt = now.Add(retry.Delay(m.fence.tries, firstRetry, lastRetry))
}

// markSilenced records that the instance does no more work under the ended epoch. Only now may a
// Fence be confirmed, or the epoch be released.
func (m *machine) markSilenced(now clock.Instant) {
	m.phase = phaseFenced
	m.cleanup.needed = false
	m.silencedEpoch = max(m.silencedEpoch, m.lease.Epoch())
	m.fence.demoteAt = never
	m.fence.killAt = never

	// Confirm the waiting Fence requests, with the instance's failure if there was one.
	failure := ""
	if m.fence.unhealthy {
		failure = input.RecordText(m.fence.reason)
	}
	for _, id := range m.fence.waiters {
		m.emit(actAnswer{id: id, response: &peerpb.FenceResponse{Fenced: true, Reason: failure}})
	}
	leaderWaits := len(m.fence.waiters) > 0
	m.fence.waiters = nil
	m.logf("epoch %d is fenced", m.lease.Epoch())

	// Schedule the Release. A leader that waited for the fence gets time to hand the lease over
	// instead. There may be no such leader, for example after a leader change.
	switch {
	case m.fence.superseded:
		m.toIdle()
	case m.fence.release || !leaderWaits:
		m.fence.releaseAt = now
	default:
		m.fence.releaseAt = now.Add(handoverWait)
	}
}

// tickFenced proposes the Release when it is due.
func (m *machine) tickFenced(now clock.Instant) {
	if now < m.fence.releaseAt || m.fence.releasing {
		return
	}
	m.fence.releasing = true
	reason := input.RecordText(m.fence.reason)
	// If the leader was to hand the lease over and has not, the release reason says so.
	expectedHandover := !m.fence.release && !m.fence.unhealthy
	if expectedHandover {
		reason = input.Clean(reason, hastate.MaxTextBytes-len(election.NoHandover)) + election.NoHandover
	}
	release := &pb.Release{
		Group:         m.group,
		Holder:        m.node,
		Epoch:         m.lease.Epoch(),
		Reason:        reason,
		PromoteFailed: m.fence.promoteFailed,
		DetectMs:      clock.Millis(now.Sub(m.fence.since)),
	}
	m.emit(actRelease{timeout: m.hold.callTimeout, cmd: release})
}

// apply handles the result of a Release proposal, and retries it if the outcome is unknown.
func (e evReleased) apply(m *machine, now clock.Instant) {
	if m.phase != phaseFenced || e.epoch != m.lease.Epoch() {
		return
	}
	m.fence.releasing = false
	if e.outcome != unknown {
		// Whether the log accepted or refused the Release, nothing is left to release.
		m.toIdle()
		return
	}
	m.fence.tries++
	m.fence.releaseAt = now.Add(retry.Delay(m.fence.tries, firstRetry, lastRetry))
}

// toIdle finishes an epoch that is over in the log, and answers the waiting handoffs.
func (m *machine) toIdle() {
	m.phase = phaseIdle
	m.lease = m.lease.Ended()
	for _, id := range m.handoffs {
		m.emit(actAnswer{id: id})
	}
	m.handoffs = nil
}

// apply answers a Fence request, at once or when the instance is silent.
func (e evFence) apply(m *machine, now clock.Instant) {
	refuse := func(format string, args ...any) {
		m.emit(actAnswer{id: e.id, response: &peerpb.FenceResponse{Reason: fmt.Sprintf(format, args...)}})
	}
	epoch := e.req.GetEpoch()
	if epoch != 0 && epoch == m.pause.epoch {
		// Paused requests must not continue once their epoch is fenced.
		m.cutPaused(now)
	}
	switch {
	case epoch != 0 && epoch == m.silencedEpoch:
		// The instance is silent already. Epoch 0 is never granted, and stands for none.
		m.emit(actAnswer{id: e.id, response: &peerpb.FenceResponse{Fenced: true}})
	case epoch == 0 || epoch != m.lease.Epoch() || m.phase == phaseIdle:
		refuse("this node does not hold epoch %d; its latest epoch is %d", epoch, m.lease.Epoch())
	case len(m.fence.waiters) >= maxWaiters:
		refuse("%d requests to fence epoch %d are already waiting", len(m.fence.waiters), epoch)
	default:
		m.fence.waiters = append(m.fence.waiters, e.id) // markSilenced answers them
		m.fenceOnRequest(now, e.req)
	}
}

// fenceOnRequest begins to end the lease as the leader asks, unless it is ending already.
func (m *machine) fenceOnRequest(now clock.Instant, req *peerpb.FenceRequest) {
	reason := cmp.Or(req.GetReason(), "fenced by request of the leader")
	drainLimit := time.Duration(req.GetDrainMs()) * time.Millisecond
	switch {
	case m.phase == phaseDraining && drainLimit == 0:
		// The leader allows no more time, so the drain is cut short.
		m.abort(now, reason)
	case m.phase == phaseDraining:
		// The drain continues. Even if it began for a stop of this node, the leader now hands over.
		m.fence.release = false
	case m.phase == phaseFencing:
		// The instance is being silenced already.
	default:
		m.drain(now, drainLimit, reason, req.GetTo())
	}
}

// apply forgets a Fence request whose caller has stopped waiting. The fencing continues.
func (e evFenceAbandoned) apply(m *machine, _ clock.Instant) {
	if i := slices.Index(m.fence.waiters, e.id); i >= 0 {
		m.fence.waiters = slices.Delete(m.fence.waiters, i, i+1)
		m.emit(actAnswer{id: e.id, response: &peerpb.FenceResponse{Reason: "the caller stopped waiting"}})
	}
}

// apply lets the node take leases again.
func (evRejoin) apply(m *machine, _ clock.Instant) {
	m.stopping = false
	m.stopReason = ""
}

// apply drains and releases the lease for a graceful stop. The node takes no further lease. The
// request is answered by toIdle, or at once if there is no lease or too many requests wait.
func (e evHandoff) apply(m *machine, now clock.Instant) {
	m.stopping = true
	m.stopReason = e.reason
	if m.phase == phaseIdle || len(m.handoffs) >= maxWaiters {
		m.emit(actAnswer{id: e.id})
		return
	}
	m.handoffs = append(m.handoffs, e.id)

	// Begin to end the lease, unless it is ending already. In that case the leader may be about to
	// hand it over, and a Release would get in its way.
	if m.phase == phasePromoting || m.phase == phaseServing {
		m.fence.release = true
		m.drain(now, e.drain, e.reason, "")
	}
}

// apply gives up the lease without a drain. The node takes no further lease.
func (evStop) apply(m *machine, now clock.Instant) {
	m.stopping = true
	m.fence.release = true
	switch {
	case m.held():
		m.abortAndRelease(now, cmp.Or(m.stopReason, election.ReasonEnded))
	case m.phase == phaseFenced:
		m.fence.releaseAt = min(m.fence.releaseAt, now) // stop waiting for a Handover
	}
}

// isFenced reports whether the instance has refused an epoch as stale.
func isFenced(err error) bool { return errors.Is(err, hastate.ErrFenced) }

// refusedAsStale reports whether the instance has refused an epoch as stale. It also returns the
// newest epoch that the instance knows, or 0 if the error does not say.
func refusedAsStale(err error) (newest uint64, stale bool) {
	var fenced *hastate.FencedError
	if !errors.As(err, &fenced) {
		return 0, isFenced(err)
	}
	return fenced.NewestEpoch, true
}

// mustDemote reports whether the instance may still serve under an epoch that is over.
func (m *machine) mustDemote() bool {
	return m.phase == phaseFencing || (m.phase == phaseIdle && m.cleanup.needed)
}

// whyUnfenced returns the remedy and the cause if the instance refuses nominations because Demote
// has failed, and empty otherwise. The remedy comes first, because the text may be truncated.
func (m *machine) whyUnfenced() string {
	if m.demoteErr == nil || !m.mustDemote() {
		return ""
	}
	remedy := "demote failed and is retried; fix the model server or its demote hook: "
	cause := hastate.Reason(m.demoteErr)
	if demoteUnsupported(m.demoteErr) {
		remedy = "use --gate-listen with --instance-fence gate, set a demote hook, " +
			"or start it with 'hanode run -- CMD': "
		if _, lacks, ok := strings.Cut(cause, preset.ErrUnsupported.Error()+": "); ok {
			cause = lacks // what the server lacks comes last, and would not fit otherwise
		}
	}
	return input.RecordText("it cannot be fenced: " + remedy + cause)
}
