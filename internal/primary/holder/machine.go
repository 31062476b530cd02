// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"fmt"
	"math"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Limits and timeouts of the machine.
const (
	// maxConsents bounds the nominations that are remembered. A grant for a forgotten one is
	// released, not taken up.
	maxConsents = 8
	// maxRenewals bounds the renewals in flight.
	maxRenewals = 8
	// maxWaiters bounds the waiting Fence requests, and the waiting handoffs.
	maxWaiters = 16
	// handoverWait is how long a holder that was asked to fence itself waits for the leader's
	// Handover before it releases the lease.
	handoverWait = 2 * time.Second
	// DefaultPromoteTimeout is for groups whose policy has none.
	DefaultPromoteTimeout = 10 * time.Second
	// goneSettle is how long after a Promote call a report that the process is gone is not trusted.
	goneSettle = time.Second

	// firstRetry and lastRetry bound the delay before a failed call is retried.
	firstRetry = 20 * time.Millisecond
	lastRetry  = time.Second
	// firstBackoff and lastBackoff bound the back-off after a failed promotion.
	firstBackoff = time.Second
	lastBackoff  = 30 * time.Second
)

// never is later than every instant.
const never = clock.Instant(math.MaxInt64)

// phase is the stage that the current lease has reached.
type phase int

const (
	// phaseIdle: there is no lease, and no epoch is left to fence or release.
	phaseIdle phase = iota
	// phasePromoting: the lease is held, and Promote is in flight.
	phasePromoting
	// phaseServing: the lease is held and the instance is promoted.
	phaseServing
	// phaseDraining: the lease is held, the instance finishes its work.
	phaseDraining
	// phaseFencing: the lease is over here, the instance is being silenced.
	phaseFencing
	// phaseFenced: the instance is silent; the epoch waits to be handed over or
	// released in the log.
	phaseFenced
	// phasePaused: the lease has lapsed and the gate relays nothing, but the instance is not
	// demoted and the epoch is not released. See pause.
	phasePaused
)

func (p phase) String() string {
	return [...]string{"idle", "promoting", "serving", "draining", "fencing", "fenced", "paused"}[p]
}

// consent is a nomination that this process has agreed to.
type consent struct {
	number uint64
	// leaseStart was read before the response was sent. A lease that is granted counts from it.
	leaseStart clock.Instant
	// previous is the group's epoch at the nomination. The grant commits only if it still is.
	previous uint64
	// forced is set if the leader forces the grant, even to an instance with the wrong model.
	forced bool
	// lapsed is the epoch just before the grant, if its lease merely lapsed. Otherwise it is 0.
	lapsed uint64
}

// machine makes the decisions about the lease. It does no I/O and reads no clock, and one
// goroutine drives it.
type machine struct {
	// The configuration, which does not change.

	node    string
	group   string
	profile election.Profile
	// canKill is set if there is a Config.Kill.
	canKill bool
	// gated is set if there is a local gate. A drain waits for its requests before it calls Demote.
	gated bool
	// gateFences is set if the gate is the fence. Then only a failed instance is killed.
	gateFences bool
	// hasFailsafe is set if there is a Config.Failsafe.
	hasFailsafe  bool
	maxPause     time.Duration // Config.MaxPause
	demoteAborts bool          // Config.DemoteAborts
	diskTrouble  func() bool   // Config.DiskTrouble
	moved        bool          // Config.Moved
	// pace adjusts the interval until the next renewal. It may be nil.
	pace func(interval time.Duration) time.Duration

	// What is known about the instance.

	info   Info
	status Status
	// known is set once the instance has reported a status.
	known bool
	// wasReady is set once the instance has been READY.
	wasReady bool
	// restarts counts how often the instance came back after it was down.
	restarts int
	// disconnects is the last Status.Disconnects that was acted on.
	disconnects uint64
	// loadFailure is the last failure to load a model.
	loadFailure evLoadFailed
	// wakeErr is why a suspended standby could not be woken. It is cleared when it is READY.
	wakeErr string

	// What is known from the log.

	// record is the newest record of the group that was seen, or nil before the first.
	record *pb.Group
	// rollout is the group's newest rollout, or nil if it has had none.
	rollout *pb.Rollout

	// What decides about a nomination.

	consents []consent
	// stopping is set once the node takes no more leases.
	stopping bool
	// stopReason is the reason that Handoff gave, or empty if it was not called.
	stopReason string
	// failures counts the failed promotions since the last successful one.
	failures int
	// ownFailures counts those of them since the instance was last down.
	ownFailures int
	// unwillingUntil is the end of the back-off after a failed promotion.
	unwillingUntil clock.Instant
	// backoffCause is the failure that started the back-off.
	backoffCause string
	// promoteErr is for Snapshot.PromoteError.
	promoteErr string

	// The current lease, and what earlier ones have left.

	// lease is the current or last lease. It is the zero Lease before the first.
	lease   election.Lease
	phase   phase
	role    Role
	hold    hold
	fence   fence
	cleanup cleanup
	pause   pause
	// demoteErr is the error of the last Demote, while the instance still has to be demoted.
	demoteErr error
	// endedEpoch is the newest epoch that this process will not act under any more.
	endedEpoch uint64
	// silencedEpoch is the newest epoch of this node after which the instance was silenced.
	silencedEpoch uint64
	// handoffs are the IDs of the Handoff requests that wait for phaseIdle.
	handoffs []uint64
	// endReason is why the last lease ended, for status.
	endReason string

	// lastCall is the number of the newest call. A result with an outdated number is ignored.
	lastCall int
	// actions collects the result of the current step.
	actions []action
}

// hold is the state of one lease, from its grant until the machine is idle again.
type hold struct {
	renewEvery time.Duration
	// margin is how long before the lease expires the holder begins to fence the instance.
	margin time.Duration
	// callTimeout bounds a proposal, or a refresh of the instance's lease timer.
	callTimeout time.Duration
	// forced is consent.forced.
	forced bool
	// previous is consent.previous.
	previous uint64
	// takenAt is when the grant was taken up.
	takenAt clock.Instant

	// mayBePromoted is set if Promote was called under this epoch, or if a former process may have
	// called it.
	mayBePromoted bool
	// promoting is set while a Promote call is in flight.
	promoting bool
	// promoteReturnedAt is when the last Promote call returned.
	promoteReturnedAt clock.Instant
	// promotedAt is when the first Promote call returned.
	promotedAt clock.Instant
	// promoteMS is the time from takenAt to promotedAt.
	promoteMS uint64
	// askedModel is the model that Promote was called with.
	askedModel *pb.ModelRef
	// servedModel is the model that Promote returned.
	servedModel *pb.ModelRef

	renewalsInFlight int
	nextRenew        clock.Instant
	failsafe         failsafe

	// announcing is set while a Serving proposal is in flight.
	announcing bool
	// announced is set once the log has the Serving record.
	announced bool
	// announceAt is when Serving is proposed next.
	announceAt    clock.Instant
	announceTries int

	// timerEnd is when the instance's own lease timer expires, or never if it has none.
	timerEnd clock.Instant
	// timerBound is when that timer expires at the latest, even if each Promote call that has
	// returned without an answer reaches the instance. It is 0 if the instance shows no clock.
	timerBound clock.Instant
	// refreshAt is when Promote is repeated to extend that timer.
	refreshAt clock.Instant
	// repromoteAt is when Promote is repeated after a reconnection, or never.
	repromoteAt clock.Instant
	// repromoteFailures counts those calls that have failed in a row.
	repromoteFailures int

	// sawReady is set once the instance has reported READY since its promotion.
	sawReady bool
	// sawEpoch is set once the instance has reported this epoch since its promotion.
	sawEpoch bool
	// unable is why the primary cannot load its model. See machine.whyUnable.
	unable string
	// loadingSince is when the primary began to report LOADING, or never. See noteServingStatus.
	loadingSince clock.Instant
}

// fence is the state of ending the current lease: draining, silencing and releasing.
type fence struct {
	reason string
	// since is when the trouble, the drain or the pause began, or never before that.
	since clock.Instant
	// release is set if the holder releases the epoch as soon as the instance is silent. Otherwise
	// it first waits for the leader's Handover.
	release bool
	// promoteFailed is set if a failed promotion ends the lease.
	promoteFailed bool
	// unhealthy is set if the instance's own trouble ends the lease. It is then killed sooner.
	unhealthy bool
	// timedOut is set if the lease ends because an instance that times it has stopped responding.
	// That instance is not killed: its own timer silences it.
	timedOut bool
	// superseded is set if the log has moved past the epoch, so that there is nothing to release.
	superseded bool
	// waiters are the IDs of the Fence requests that wait until the instance is silent.
	waiters []uint64

	drainStart clock.Instant
	// drainEnd is when the requests that still run are cut.
	drainEnd clock.Instant
	// successor is the node that is to take over, if the leader has named one.
	successor string
	// awaitingGate is set while a drain waits for the gate's requests. The instance has been told
	// nothing yet.
	awaitingGate bool
	// gateIdle is set if that wait ended because the last request did.
	gateIdle bool

	// call is the number of the newest Demote call, or of the wait for the gate.
	call int
	// demoting is set while that Demote call is in flight.
	demoting bool
	// conclusive is set if no Promote call can overtake that Demote, so that its success proves
	// that the instance is silent.
	conclusive bool
	demoteAt   clock.Instant
	killAt     clock.Instant
	killing    bool
	releaseAt  clock.Instant
	releasing  bool
	// tries counts the failed attempts to demote, kill and release.
	tries int
}

func newMachine(node, group string, profile election.Profile, canKill bool) *machine {
	return &machine{
		node:    node,
		group:   group,
		profile: profile,
		canKill: canKill,
		hold:    freshHold(profile, profile.Lease),
		fence:   freshFence(),
		// A former process of this node may have left the instance promoted.
		cleanup: cleanup{needed: true, startupOnly: true},
	}
}

// freshHold returns the state of a new lease of length ttl, with nothing scheduled.
func freshHold(profile election.Profile, ttl time.Duration) hold {
	return hold{
		renewEvery:   min(profile.Renew, ttl/4),
		margin:       min(profile.FenceMargin, ttl/4),
		callTimeout:  ttl / 3,
		nextRenew:    never,
		announceAt:   never,
		refreshAt:    never,
		repromoteAt:  never,
		timerEnd:     never,
		loadingSince: never,
	}
}

func freshFence() fence {
	return fence{demoteAt: never, killAt: never, releaseAt: never, since: never}
}

// step applies one event, does whatever is due at now, and returns the resulting actions.
func (m *machine) step(now clock.Instant, ev event) []action {
	m.actions = nil
	ev.apply(m, now)
	m.tick(now)
	return m.actions
}

// held reports whether the holder has a lease that it renews and whose expiry it watches.
func (m *machine) held() bool {
	return m.phase == phasePromoting || m.phase == phaseServing || m.phase == phaseDraining
}

// finished reports whether nothing is left to do, so that a stopping loop may return.
func (m *machine) finished() bool { return m.phase == phaseIdle && len(m.handoffs) == 0 }

// tick does what is due. Each step may move the machine to the next phase, so the steps are in the
// order of a lease's life.
func (m *machine) tick(now clock.Instant) {
	// Begin a lease, and keep it until it lapses.
	m.takeUpGrant(now)
	if m.held() && now >= m.lease.FenceAt(m.hold.margin) {
		m.lapse(now)
	}
	if m.held() {
		m.tickHeld(now)
	}

	// End a pause, or try to revive its lease.
	m.tickPause(now)
	if m.phase == phasePaused {
		m.tickFailsafe(now)
	}

	// Silence the instance, then release the epoch.
	if m.phase == phaseFencing {
		m.tickFencing(now)
	}
	if m.phase == phaseFenced {
		m.tickFenced(now)
	}

	// The machine may have become idle above, with the next grant already waiting.
	m.takeUpGrant(now)
	if m.phase == phaseIdle {
		m.tickCleanup(now)
	}

	// The steps above may have ended the paused requests' chance, or the need for a Demote.
	m.tickPause(now)
	if !m.mustDemote() {
		m.demoteErr = nil
	}
}

// tickHeld does what is due while the lease is held.
func (m *machine) tickHeld(now clock.Instant) {
	m.tickRenew(now)
	m.tickFailsafe(now)

	// The end of a grace period may have ended the lease.
	switch m.phase {
	case phaseDraining:
		m.tickDraining(now)
	case phaseServing:
		m.tickServing(now)
	}
}

// nextWake returns the latest time at which step must be called again. It mirrors the deadlines
// that tick checks.
func (m *machine) nextWake() clock.Instant {
	at := never
	switch m.phase {
	case phaseIdle:
		if m.cleanup.pending() && m.cleanup.call == 0 {
			at = m.cleanup.retryAt
		}
	case phasePromoting, phaseServing, phaseDraining:
		at = m.nextWakeHeld()
	case phasePaused:
		at = m.failsafeAt()
	case phaseFencing:
		at = m.nextWakeFencing()
	case phaseFenced:
		if !m.fence.releasing {
			at = m.fence.releaseAt
		}
	}
	// Requests can be paused in any phase, because they outlive their epoch.
	if m.pause.epoch != 0 {
		at = min(at, m.pause.until)
	}
	return at
}

// nextWakeHeld returns the next deadline while the lease is held. It skips the deadlines that tick
// cannot act on until a call in flight has returned, since that result wakes the loop anyway.
func (m *machine) nextWakeHeld() clock.Instant {
	at := min(m.lease.FenceAt(m.hold.margin), m.failsafeAt())
	if m.hold.renewalsInFlight < maxRenewals {
		at = min(at, m.hold.nextRenew)
	}
	switch m.phase {
	case phaseDraining:
		if !m.fence.demoting {
			at = min(at, m.fence.demoteAt)
		}
		if m.mayRefreshWhileDraining() {
			at = min(at, m.hold.refreshAt)
		}
	case phaseServing:
		at = min(at, m.hold.timerEnd, m.loadingEnd())
		if !m.hold.announcing {
			at = min(at, m.hold.announceAt)
		}
		if !m.hold.promoting {
			at = min(at, m.hold.refreshAt, m.hold.repromoteAt)
		}
	}
	return at
}

// nextWakeFencing returns the next deadline while the instance is being silenced.
func (m *machine) nextWakeFencing() clock.Instant {
	at := never
	if !m.fence.demoting {
		at = min(at, m.fence.demoteAt)
	}
	if !m.fence.killing {
		at = min(at, m.fence.killAt)
	}
	if m.fence.timedOut && !m.hold.promoting {
		at = min(at, m.hold.timerBound)
	}
	if m.status.Gone && !m.hold.promoting {
		// This is the first instant at which gone trusts the report.
		at = min(at, m.hold.promoteReturnedAt.Add(goneSettle+1))
	}
	return at
}

// emit adds an action to the result of the current step.
func (m *machine) emit(act action) { m.actions = append(m.actions, act) }

// nextCall returns the number for a new call.
func (m *machine) nextCall() int {
	m.lastCall++
	return m.lastCall
}

// setRole changes the role under the current epoch, and has it published if it is new.
func (m *machine) setRole(kind RoleKind) {
	paused := m.pause.followRole(kind, m.lease.Epoch())
	role := Role{Kind: kind, Epoch: m.lease.Epoch(), Paused: paused}
	if role == m.role {
		return
	}
	m.role = role
	m.emit(actRole{role: role, lease: m.lease})
}

// logf has the loop write a line to the node's log.
func (m *machine) logf(format string, args ...any) {
	m.emit(actLog{text: fmt.Sprintf(format, args...)})
}

func (m *machine) warnf(format string, args ...any) {
	m.emit(actLog{warn: true, text: fmt.Sprintf(format, args...)})
}

func (evTimer) apply(*machine, clock.Instant) {}
