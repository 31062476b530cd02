// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// suspendAfter is how long an instance must have been unneeded before it is suspended.
	suspendAfter = 2 * time.Second
	// standbyCheck is how often that is checked.
	standbyCheck = 500 * time.Millisecond
	// reserveSlack is how long a nomination keeps an instance awake beyond the group's timeouts. It
	// matters only if the leader fails, or is too old to withdraw the nomination.
	reserveSlack = time.Minute
)

// standby is the state of a sleeping or cold standby. Holder.mu guards it.
// An instance is woken before it consents to a nomination, so no lease runs while it starts. It is
// suspended only while another instance serves, so an election or a quorum loss never suspends it.
type standby struct {
	// reservedUntil is until when a nomination keeps the instance awake.
	reservedUntil clock.Instant
	// reservedEpoch is the group's epoch at that nomination. A newer epoch ends the reservation.
	reservedEpoch uint64
	// unneededSince is 0 while the instance has to stay awake.
	unneededSince clock.Instant
	// suspending is set from the decision to suspend until the status shows the result. For a
	// spare, it is set for as long as the spare rests: at the start, and from Rest until Join.
	suspending bool
	// wake is the wake-up that is requested or in progress, or nil.
	wake *wake
	// nextTrial is when TryServer may act again.
	nextTrial clock.Instant
}

// wake is one attempt to resume the instance. Nominations share it.
type wake struct {
	// digest is the model that the instance had while it was suspended.
	digest string
	// trial marks a start that no nomination waits for: see TryServer.
	trial bool
	done  chan struct{}
	// err is set before done is closed.
	err error
}

// evWakeFailed makes the instance back off, so that the next candidate is tried.
type evWakeFailed struct{ why string }

func (e evWakeFailed) apply(m *machine, now clock.Instant) {
	m.backOff(now, e.why)
	m.wakeErr = input.RecordText(e.why)
	m.warnf("%s", e.why)
}

// Awake reports whether the instance can take a request although it is not the primary: it is
// READY and is not about to be suspended. A request may crash a sleeping engine.
func (h *Holder) Awake() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap.isReady() && !h.standby.suspending && h.standby.unneededSince == 0
}

// StandbyMode is the configured mode.
func (h *Holder) StandbyMode() adapter.Standby { return h.cfg.Standby }

// mayProbe reports whether the instance is READY and is not being suspended.
func (h *Holder) mayProbe() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap.isReady() && !h.standby.suspending
}

// NoteWarmed records that the instance has just answered a cache warming request. Elections prefer
// the standby that was warmed last, until it stops being a READY standby.
func (h *Holder) NoteWarmed() {
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.warmedAt = now
}

// describeStandby adds the standby mode and the cache warmth to a canvass response, which already
// has the instance's state after any probe.
func (h *Holder) describeStandby(resp *peerpb.CanvassResponse, nodeStopping bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.warmedAt != 0 {
		age := h.cfg.Clock.Now().Sub(h.warmedAt)
		resp.WarmedMs = max(clock.Millis(age), 1) // 0 would mean not warmed
	}
	if h.cfg.Standby.Suspends() {
		resp.StandbyMode = string(h.cfg.Standby)
	}
	isRestingSpare := h.cfg.Spare && h.standby.suspending
	if isRestingSpare {
		resp.Unwilling = true
		resp.UnwillingReason = cmp.Or(resp.GetUnwillingReason(), reasonResting)
	}

	// A server that is starting or stopping looks down, but remains a candidate.
	wakeUp := h.standby.wake
	starting := wakeUp != nil && resp.GetState() != pb.InstanceState_INSTANCE_STATE_READY
	if !nodeStopping && (h.standby.suspending || starting) {
		resp.State = pb.InstanceState_INSTANCE_STATE_WARM
		resp.Waking = wakeUp != nil
		if wakeUp != nil {
			resp.ModelDigest = cmp.Or(resp.GetModelDigest(), wakeUp.digest)
		}
	}
}

// wakeFor keeps the instance awake for a nomination, and wakes it if the leader asks for that. It
// returns a refusal, or nil if the nomination can be decided as for a hot standby.
func (h *Holder) wakeFor(ctx context.Context, req *peerpb.NominateRequest) *peerpb.NominateResponse {
	if !h.cfg.Standby.Suspends() {
		return nil
	}
	wakeUp, why := h.reserve(req)
	if why != "" {
		return &peerpb.NominateResponse{Reason: why}
	}
	if wakeUp == nil {
		return nil
	}

	// Wait for the wake-up, but leave time for the response to reach the leader before its timeout.
	end, _ := ctx.Deadline() // Nominate sets one
	_ = retry.SleepOrWake(ctx, time.Until(end)*3/4, wakeUp.done)
	select {
	case <-wakeUp.done:
	default:
		return &peerpb.NominateResponse{Waking: true, Reason: "its model server is still waking or starting"}
	}
	if wakeUp.err != nil {
		return &peerpb.NominateResponse{Reason: input.RecordText(hastate.Reason(wakeUp.err))}
	}
	h.reserve(req) // restart the reservation now that the instance is awake
	return nil
}

// reserve keeps the instance from being suspended while a nomination may lead to a grant, and
// requests a wake-up if one is needed. It returns the wake-up to wait for, or a refusal. If it
// returns neither, the machine decides about the instance as it is.
func (h *Holder) reserve(req *peerpb.NominateRequest) (wakeUp *wake, refusal string) {
	group, _ := h.cfg.State.Group(h.cfg.Group)
	now := h.cfg.Clock.Now()
	drainTimeout := time.Duration(group.GetPolicy().GetDrainMs()) * time.Millisecond
	promoteTimeout := time.Duration(group.GetPolicy().GetPromoteTimeoutMs()) * time.Millisecond
	h.mu.Lock()
	defer h.mu.Unlock()
	snap := h.snap
	suspended := h.standby.suspending || snap.Status.State == pb.InstanceState_INSTANCE_STATE_WARM

	// These nominations reserve nothing.
	switch {
	case req.GetWithdraw():
		h.standby.reservedUntil = 0
		return nil, "the nomination was withdrawn"
	case req.GetEpoch() < group.GetEpoch():
		return nil, fmt.Sprintf("the node already knows epoch %d, but the leader sees %d",
			group.GetEpoch(), req.GetEpoch())
	case h.cfg.Spare && suspended:
		return nil, reasonResting
	}

	// Keep the instance awake for as long as a switchover to it may take.
	h.standby.reservedUntil = now.Add(drainTimeout + 2*promoteTimeout + reserveSlack)
	h.standby.reservedEpoch = req.GetEpoch()
	h.standby.unneededSince = 0

	// Wake it if it needs that and the leader asks for it.
	awake := !suspended && h.standby.wake == nil
	unwilling := snap.unwilling(now)
	switch {
	case awake || !freeToLoad(snap):
		return nil, "" // it needs no wake-up, or has a lease, or the node is stopping
	case !req.GetPrepare() && h.standby.suspending:
		return nil, "its instance is being suspended"
	case !req.GetPrepare():
		return nil, "" // the leader has not asked for a wake-up
	case unwilling != "" && !req.GetForce():
		return nil, unwilling
	}
	if h.standby.wake == nil {
		h.standby.wake = &wake{digest: snap.Status.Model.GetDigest(), done: make(chan struct{})}
		retry.Wake(h.wakeRequested)
	}
	return h.standby.wake, ""
}

// reserved reports whether a nomination still needs the instance. h.mu must be held.
func (h *Holder) reserved(group *pb.Group) bool {
	return h.cfg.Clock.Now() < h.standby.reservedUntil && group.GetEpoch() <= h.standby.reservedEpoch
}

// keepStandby suspends and wakes the instance until ctx ends.
func (l *loop) keepStandby(ctx context.Context) {
	var notBefore clock.Instant // the end of the back-off after a failed suspension
	backoff := retry.Backoff{First: firstLoadRetry, Max: lastLoadRetry}
	for retry.SleepOrWake(ctx, standbyCheck, l.wakeRequested) == nil {
		l.mu.Lock()
		wakeUp := l.standby.wake
		l.mu.Unlock()
		if wakeUp != nil {
			wakeUp.err = l.resume(ctx)
			l.mu.Lock()
			l.standby.wake = nil
			l.mu.Unlock()
			close(wakeUp.done)
			continue
		}

		suspended, err := l.suspend(ctx, notBefore)
		if err != nil && ctx.Err() == nil {
			l.log.Warn("cannot suspend the standby", "mode", l.cfg.Standby, "error", err)
			notBefore = l.cfg.Clock.Now().Add(backoff.Next())
		} else if suspended {
			backoff.Reset()
		}
	}
}

// resume wakes or starts the instance and waits until it is READY.
func (l *loop) resume(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, adapter.DefaultLoadTimeout)
	defer cancel()
	select {
	case l.loadSlot <- struct{}{}:
		defer func() { <-l.loadSlot }()
	case <-limited.Done():
		return fmt.Errorf("%w: the instance is still loading a model", limited.Err())
	}
	if l.Status().isReady() {
		return nil
	}
	l.log.Info("waking the standby", "mode", l.cfg.Standby)

	// The start of a cold standby is abandoned once neither a nomination nor TryServer needs it.
	// The wake-up of a sleeping one is not, because the engine's state would be unknown.
	stillNeeded := func(snap Snapshot) bool {
		group, _ := l.cfg.State.Group(l.cfg.Group)
		l.mu.Lock()
		defer l.mu.Unlock()
		if !freeToLoad(snap) {
			return false
		}
		return l.cfg.Standby == adapter.StandbySleep || l.reserved(group) || l.standby.wake.trial
	}
	err := l.load(limited, l.wantedModel(l.Status()), stillNeeded)
	if err == nil {
		settle, cancel := context.WithTimeout(ctx, settleTime)
		defer cancel()
		if !l.awaitSnapshot(settle, Snapshot.isReady) {
			err = fmt.Errorf("the instance is %s after %v", stateName(l.Status().Status.State), settleTime)
		}
	}
	if err == nil || errors.Is(err, errLoadObsolete) || ctx.Err() != nil {
		return err
	}

	// The instance is at fault, so have it back off.
	why := "cannot wake the standby: " + hastate.Reason(err)
	l.send(ctx, evWakeFailed{why: why})
	return errors.New(why)
}

// suspend puts the instance to sleep or stops it if that is due, and reports whether it did.
func (l *loop) suspend(ctx context.Context, notBefore clock.Instant) (bool, error) {
	select {
	case l.loadSlot <- struct{}{}:
		defer func() { <-l.loadSlot }()
	default:
		return false, nil // a model is being loaded
	}
	if !l.beginSuspend(notBefore) {
		return false, nil
	}
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.standby.suspending = false
		l.standby.unneededSince = 0
	}()

	l.log.Info("suspending the standby", "mode", l.cfg.Standby)
	limited, cancel := context.WithTimeout(ctx, adapter.DefaultLoadTimeout)
	defer cancel()
	if err := l.cfg.Suspender.Suspend(limited); err != nil {
		return false, err
	}

	// Wait until the status shows the result.
	settle, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	freed := func(snap Snapshot) bool { return !l.occupiesAccelerator(snap.Status) }
	if !l.awaitSnapshot(settle, freed) {
		return false, fmt.Errorf("the instance is still %s after %v", stateName(l.Status().Status.State), settleTime)
	}
	return true, nil
}

// beginSuspend tracks how long the instance has been unneeded. Once that is long enough, and
// notBefore has passed, it sets standby.suspending and reports true. From then on no nomination
// gets consent without a wake-up.
func (h *Holder) beginSuspend(notBefore clock.Instant) bool {
	current, _ := h.cfg.State.Rollout(h.cfg.Group)
	group, _ := h.cfg.State.Group(h.cfg.Group)
	anotherServes := h.anotherServes(group)
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	snap := h.snap

	// Keep the instance awake if it may have to take over. That includes any rollout, which has to
	// see the instance work, and may need it for a rollback.
	needed := !anotherServes || rollout.Active(current) || h.nominated(group, now)
	if needed || !snap.isIdleStandby() || !h.occupiesAccelerator(snap.Status) {
		h.standby.unneededSince = 0
		return false
	}
	if h.standby.unneededSince == 0 {
		h.standby.unneededSince = now
	}

	// Fallback requests that were admitted earlier get time to finish.
	unneededFor := now.Sub(h.standby.unneededSince)
	busy := snap.Status.InFlight+snap.Status.Queued > 0 && unneededFor < reserveSlack
	h.standby.suspending = unneededFor >= suspendAfter && !busy && now >= notBefore
	return h.standby.suspending
}

// anotherServes reports whether another node is the group's primary, according to a current state.
func (h *Holder) anotherServes(group *pb.Group) bool {
	serving := group.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && !group.GetRevoked()
	return serving && group.GetHolder() != h.cfg.NodeID && h.stateIsCurrent()
}

// nominated reports whether the instance is reserved, being woken or waiting for a grant. h.mu must
// be held.
func (h *Holder) nominated(group *pb.Group, now clock.Instant) bool {
	return h.reserved(group) || h.standby.wake != nil || now < h.snap.PromisedUntil
}

// occupiesAccelerator reports whether suspending the instance would free anything. A crash loop is
// left alone, so that status keeps showing it.
func (h *Holder) occupiesAccelerator(status Status) bool {
	if h.cfg.Standby == adapter.StandbySleep {
		return status.State == pb.InstanceState_INSTANCE_STATE_READY
	}
	crashLoops := status.Gone && status.State == pb.InstanceState_INSTANCE_STATE_FAILED
	return !status.Stopped && !crashLoops
}
