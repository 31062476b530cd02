// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/reload"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxSleep bounds one sleep of the loop. Go's timers stop while the host is suspended, but the
	// lease's clock does not.
	maxSleep = time.Second
	// reportTimeout bounds one report of the instance's record, and similar short calls.
	reportTimeout = 2 * time.Second
	// killGrace is the time that a stopping holder allows for a kill.
	killGrace = time.Second
)

// loop drives the machine. Only Run's goroutine uses its own fields, except for becameBare and wg.
// That goroutine must block on nothing but its events and its timer, or fencing would be late.
type loop struct {
	*Holder
	machine *machine
	report  reporter
	// shared is nil unless the node's program can reload.
	shared *reload.Lease
	// role is the role that was published last.
	role Role
	// toldLease is the last held lease that OnLease was told of.
	toldLease LeaseChange
	// toldSilenced is the last epoch whose end OnLease was told of.
	toldSilenced uint64
	// answers has the channel of each waiting request, by its ID.
	answers       map[uint64]chan any
	cancelPromote context.CancelFunc
	cancelDemote  context.CancelFunc
	// stopWaiting cancels an actAwaitIdle.
	stopWaiting context.CancelFunc
	// becameBare is signaled while the primary has no model. It spares tryBare from watching the
	// snapshot, which changes with each renewal.
	becameBare chan struct{}
	wg         sync.WaitGroup
}

// Run keeps the lease until ctx ends. Then it fences the instance if it is the primary, releases
// the group if that is possible quickly, waits for all its goroutines and returns ctx's error.
func (h *Holder) Run(ctx context.Context) error {
	if !h.started.CompareAndSwap(false, true) {
		return errors.New("the holder was already started")
	}
	callCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	h.ctx = callCtx
	l := newLoop(h)
	l.shared = reload.LeasesFromContext(ctx).Of(h.cfg.Group)

	// Reading the state may block. The loop may do so this once, because it holds no lease yet.
	l.step(l.readState())

	l.wg.Go(func() { l.followState(callCtx) })
	l.wg.Go(func() { l.watchInstance(callCtx) })
	l.wg.Go(func() { l.keepInfo(callCtx) })
	l.wg.Go(func() { l.keepModel(callCtx) })
	l.wg.Go(func() { l.tryBare(callCtx) })
	switch {
	case h.cfg.Spare:
		// Package spare starts and stops the server.
	case h.cfg.Standby.Suspends():
		l.wg.Go(func() { l.keepStandby(callCtx) })
	case h.cfg.Preload:
		l.wg.Go(func() { l.keepPreloaded(callCtx) })
	}
	l.run(ctx)

	// Fail the requests that still wait, cancel all calls, and wait for the goroutines.
	close(h.exited)
	cancel()
	l.wg.Wait()
	h.loadSlot <- struct{}{} // waits for a load that a nomination or TryServer started
	return ctx.Err()
}

func newLoop(h *Holder) *loop {
	canKill := h.cfg.Kill != nil
	m := newMachine(h.cfg.NodeID, h.cfg.Group, h.cfg.Profile, canKill)
	m.gated = h.cfg.Requests != nil
	m.gateFences = m.gated && h.cfg.Requests.Fences()
	m.pace = pace
	m.moved = h.cfg.Moved
	m.hasFailsafe = h.cfg.Failsafe != nil
	m.maxPause = h.cfg.MaxPause
	m.demoteAborts = h.cfg.DemoteAborts
	m.diskTrouble = h.cfg.DiskTrouble
	return &loop{
		Holder:        h,
		machine:       m,
		answers:       map[uint64]chan any{},
		becameBare:    make(chan struct{}, 1),
		cancelPromote: func() {},
		cancelDemote:  func() {},
		stopWaiting:   func() {},
	}
}

// run steps the machine until ctx ends. It then continues for a limited time, until the machine has
// given up its lease.
func (l *loop) run(ctx context.Context) {
	timer := time.NewTimer(maxSleep)
	defer timer.Stop()
	stopRequested := ctx.Done()
	var stopDeadline <-chan time.Time // nil until ctx ends
	for stopDeadline == nil || !l.machine.finished() {
		l.reportDue()
		timer.Reset(l.sleepTime())
		select {
		case <-stopRequested:
			// Allow time to silence the instance, propose the Release, and kill if necessary.
			stopTimer := time.NewTimer(2*l.cfg.Profile.FenceMargin + l.cfg.Profile.Lease/3 + killGrace)
			defer stopTimer.Stop()
			stopRequested = nil
			stopDeadline = stopTimer.C
			l.step(evStop{})
		case <-stopDeadline:
			l.abandonLease()
			return
		case ev := <-l.events:
			l.step(ev)
		case <-timer.C:
			l.step(evTimer{})
		}
	}
}

// abandonLease publishes the role STANDBY when the loop must stop before the lease is released.
func (l *loop) abandonLease() {
	lease := l.machine.lease
	if l.cfg.Clock.Now() < lease.ValidUntil() {
		l.log.Warn("stopped before the lease was released: the lease will expire", "epoch", lease.Epoch())
	} else {
		l.log.Info("stopped with an expired lease that could not be released", "epoch", lease.Epoch())
	}
	l.publishRole(Role{Kind: RoleStandby, Epoch: l.role.Epoch}, lease)
}

// sleepTime returns how long the loop may wait for an event.
func (l *loop) sleepTime() time.Duration {
	at := min(l.machine.nextWake(), l.report.nextAt())
	now := l.cfg.Clock.Now()
	if at >= now.Add(maxSleep) {
		return maxSleep
	}
	return max(at.Sub(now), 0)
}

// step gives the machine an event, publishes its new state and performs its actions.
func (l *loop) step(ev event) {
	// The clock is read first: a consent or a renewal of this step counts its lease from now.
	now := l.cfg.Clock.Now()
	if req, ok := ev.(request); ok {
		l.answers[req.id] = req.answer
		ev = req.event
	}
	// Tell the reporter, which keeps the instance's record in the log up to date.
	switch e := ev.(type) {
	case evReported:
		l.report.done(now, e.ok)
	case evStateRead:
		l.report.check(e.at, e.own)
	}

	actions := l.machine.step(now, ev)

	// These events can change the instance's record. That includes evStateRead, because the model
	// that the instance lacks depends on what the log wants.
	switch ev.(type) {
	case evStatus, evInfo, evDemoted, evLoadFailed, evUnable, evStateRead:
		l.report.want = l.instanceRecord()
	}

	// Publish before acting, so that the gate knows its role before the instance or the log do.
	l.publishStep(now, actions)
	for _, act := range actions {
		l.perform(act)
	}
}

// publishStep tells OnLease, OnRole and the snapshot's readers what a step has changed.
func (l *loop) publishStep(now clock.Instant, actions []action) {
	// Report a renewal of the lease that OnLease already knows, before a role relies on it.
	if l.toldLease.Epoch == l.machine.lease.Epoch() {
		l.tellHeld()
	}
	for _, act := range actions {
		if change, ok := act.(actRole); ok {
			l.publishRole(change.role, change.lease)
		}
	}
	// If PRIMARY was withheld because the lease seemed to be over, a renewal lets it through now.
	l.publishRole(l.machine.role, l.machine.lease)
	// Report the end of the old lease before the start of a new one.
	l.tellEnded(now)
	l.tellHeld()
	l.publishSnapshot()
}

// publishSnapshot publishes the machine's state.
func (l *loop) publishSnapshot() {
	m := l.machine
	snap := Snapshot{
		Group:          l.cfg.Group,
		NodeID:         l.cfg.NodeID,
		Phase:          m.phase.String(),
		Role:           l.role,
		Epoch:          m.lease.Epoch(),
		Known:          m.known,
		Status:         m.status,
		Guarded:        m.canKill || m.gateFences || m.info.Has(pb.Capability_CAPABILITY_LEASE),
		Stopping:       m.stopping,
		UnwillingUntil: m.unwillingUntil,
		Reason:         m.endReason,
		Unclean:        m.cleanup.pending(),
		Rollout:        m.rollout,
		Lacks:          m.whyLacksModel(),
		Unable:         m.whyUnable(),
		Restarts:       m.restarts,
		BackoffCause:   m.backoffCause,
		PromoteError:   cmp.Or(m.promoteErr, m.wakeErr),
		NeverRan:       m.status.Stopped && !m.wasReady,
		FirstEpoch:     m.pause.first,
		Failsafe:       m.held() && m.hold.failsafe.active,
		Unfenced:       m.whyUnfenced(),
		Wanted:         rollout.Wanted(m.record, m.rollout, m.node, m.status.Model.GetDigest()),
	}
	if m.held() {
		snap.ValidUntil = m.lease.ValidUntil()
	}
	if m.phase == phaseFencing || m.phase == phaseFenced || m.phase == phasePaused {
		snap.Ailing = m.fence.since
	}
	if m.phase == phaseDraining {
		snap.Drain = &Drain{
			Since:  m.fence.drainStart,
			End:    m.fence.drainEnd,
			To:     m.fence.successor,
			Reason: m.fence.reason,
		}
	}
	// A consent may still lead to a grant for as long as the lease from it would last.
	for _, given := range m.consents {
		snap.PromisedUntil = max(snap.PromisedUntil, given.leaseStart.Add(m.profile.Lease))
	}
	l.shareLease(snap)
	l.publish(snap)
	if isBarePrimary(snap) {
		retry.Wake(l.becameBare)
	}
}

// shareLease shows a snapshot's lease to the node's earlier processes.
func (l *loop) shareLease(snap Snapshot) {
	until := snap.ValidUntil
	if snap.Role.Kind == RoleStandby {
		until = 0
	}
	l.shared.Publish(snap.Epoch, l.machine.hold.previous, until)
}

// publishRole tells the gate its role. It withholds PRIMARY unless the lease is valid right now.
func (l *loop) publishRole(role Role, lease election.Lease) {
	if role.Kind == RolePrimary && !lease.ValidAt(l.cfg.Clock.Now()) {
		return
	}
	if role == l.role {
		return
	}
	l.role = role
	l.publishSnapshot()
	l.cfg.OnRole(role)
}
