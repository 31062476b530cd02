// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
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
//
// An instance is woken before it consents to a nomination, so no lease runs while it starts. It is
// suspended only while another instance serves, so an election or a quorum loss never suspends it.
type standby struct {
	// A nomination keeps the instance awake until reservedUntil, while the group has reservedEpoch.
	reservedUntil clock.Instant
	reservedEpoch uint64
	// unneededSince is 0 while the instance has to stay awake.
	unneededSince clock.Instant
	// suspending is set from the decision to suspend until the status shows the result.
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
	// err is set before done is closed.
	done chan struct{}
	err  error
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
	return h.snap.Status.State == pb.InstanceState_INSTANCE_STATE_READY &&
		!h.standby.suspending &&
		h.standby.unneededSince == 0
}

// StandbyMode is the configured mode.
func (h *Holder) StandbyMode() instance.Standby { return h.cfg.Standby }

// mayProbe reports whether the instance is READY and is not being suspended.
func (h *Holder) mayProbe() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.snap.Status.State == pb.InstanceState_INSTANCE_STATE_READY && !h.standby.suspending
}

// NoteWarmed records that the instance has just answered a cache warming request. Elections prefer
// the standby that was warmed last, until it stops being a READY standby.
func (h *Holder) NoteWarmed() {
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.warmedAt = now
}

// describeStandby adds the standby mode and the cache warmth to a canvass response.
func (h *Holder) describeStandby(r *pb.CanvassResponse, s Snapshot) *pb.CanvassResponse {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.warmedAt != 0 {
		r.WarmedMs = max(clock.Millis(h.cfg.Clock.Now().Sub(h.warmedAt)), 1)
	}
	if h.cfg.Standby.Suspends() {
		r.StandbyMode = string(h.cfg.Standby)
	}
	if h.cfg.Spare && h.standby.suspending {
		r.Unwilling = true
		r.UnwillingReason = cmp.Or(r.GetUnwillingReason(), reasonResting)
	}
	// A server that is starting or stopping looks down, but remains a candidate.
	w := h.standby.wake
	if !s.Stopping && (h.standby.suspending || w != nil && s.Status.State != pb.InstanceState_INSTANCE_STATE_READY) {
		r.State = pb.InstanceState_INSTANCE_STATE_WARM
		r.Waking = w != nil
		if w != nil {
			r.ModelDigest = cmp.Or(r.GetModelDigest(), w.digest)
		}
	}
	return r
}

// wakeFor keeps the instance awake for a nomination, and wakes it if the leader asks for that. It
// returns a refusal, or nil if the nomination can be decided as for a hot standby.
func (h *Holder) wakeFor(ctx context.Context, req *pb.NominateRequest) *pb.NominateResponse {
	if !h.cfg.Standby.Suspends() {
		return nil
	}
	w, why := h.reserve(req)
	if why != "" {
		return &pb.NominateResponse{Reason: why}
	}
	if w == nil {
		return nil
	}
	end, _ := ctx.Deadline() // Nominate sets one
	// The leader needs the answer before its own timeout.
	_ = retry.SleepOrWake(ctx, time.Until(end)*3/4, w.done)
	select {
	case <-w.done:
	default:
		return &pb.NominateResponse{Waking: true, Reason: "its model server is still waking or starting"}
	}
	if w.err != nil {
		return &pb.NominateResponse{Reason: input.RecordText(hastate.Reason(w.err))}
	}
	h.reserve(req) // the time counts from now
	return nil
}

// reserve updates the reservation. It returns the wake-up to wait for, or a refusal, or neither.
func (h *Holder) reserve(req *pb.NominateRequest) (w *wake, refusal string) {
	g, _ := h.cfg.State.Group(h.cfg.Group)
	p := g.GetPolicy()
	now := h.cfg.Clock.Now()
	timeouts := time.Duration(p.GetDrainMs())*time.Millisecond +
		2*time.Duration(p.GetPromoteTimeoutMs())*time.Millisecond
	h.mu.Lock()
	defer h.mu.Unlock()
	b := &h.standby
	s := h.snap
	switch {
	case req.GetWithdraw():
		b.reservedUntil = 0
		return nil, "the nomination was withdrawn"
	case req.GetEpoch() < g.GetEpoch():
		return nil, fmt.Sprintf("the node already knows epoch %d, but the leader sees %d", g.GetEpoch(), req.GetEpoch())
	case h.cfg.Spare && (b.suspending || s.Status.State == pb.InstanceState_INSTANCE_STATE_WARM):
		return nil, reasonResting
	}
	b.reservedUntil = now.Add(timeouts + reserveSlack)
	b.reservedEpoch = req.GetEpoch()
	b.unneededSince = 0
	switch unwilling := s.unwilling(now); {
	case !free(s), !b.suspending && b.wake == nil && s.Status.State != pb.InstanceState_INSTANCE_STATE_WARM:
		return nil, ""
	case !req.GetPrepare() && b.suspending:
		return nil, "its instance is being suspended"
	case !req.GetPrepare():
		return nil, ""
	case unwilling != "" && !req.GetForce():
		return nil, unwilling
	case b.wake == nil:
		b.wake = &wake{digest: s.Status.Model.GetDigest(), done: make(chan struct{})}
		retry.Wake(h.wakeRequested)
	}
	return b.wake, ""
}

// reserved reports whether a nomination still needs the instance. h.mu must be held.
func (h *Holder) reserved(g *pb.Group) bool {
	return h.cfg.Clock.Now() < h.standby.reservedUntil && g.GetEpoch() <= h.standby.reservedEpoch
}

// keepStandby suspends and wakes the instance until ctx ends.
func (l *loop) keepStandby(ctx context.Context) {
	var notBefore clock.Instant
	backoff := retry.Backoff{First: firstLoadRetry, Max: lastLoadRetry}
	for retry.SleepOrWake(ctx, standbyCheck, l.wakeRequested) == nil {
		l.mu.Lock()
		w := l.standby.wake
		l.mu.Unlock()
		if w != nil {
			w.err = l.resume(ctx)
			l.mu.Lock()
			l.standby.wake = nil
			l.mu.Unlock()
			close(w.done)
		} else if suspended, err := l.suspend(ctx, notBefore); err != nil && ctx.Err() == nil {
			l.log.Warn("cannot suspend the standby", "mode", l.cfg.Standby, "error", err)
			notBefore = l.cfg.Clock.Now().Add(backoff.Next())
		} else if suspended {
			backoff.Reset()
		}
	}
}

// resume wakes or starts the instance and waits until it is READY.
func (l *loop) resume(ctx context.Context) error {
	limited, cancel := context.WithTimeout(ctx, instance.DefaultLoadTimeout)
	defer cancel()
	select {
	case l.loading <- struct{}{}:
		defer func() { <-l.loading }()
	case <-limited.Done():
		return fmt.Errorf("%w: the instance is still loading a model", limited.Err())
	}
	isReady := func(s Snapshot) bool { return s.Status.State == pb.InstanceState_INSTANCE_STATE_READY }
	if isReady(l.Status()) {
		return nil
	}
	l.log.Info("waking the standby", "mode", l.cfg.Standby)
	// A start can be abandoned. A wake-up cannot: the state of the engine would be unknown.
	err := l.load(limited, l.wanted(l.Status()), func(s Snapshot) bool {
		g, _ := l.cfg.State.Group(l.cfg.Group)
		l.mu.Lock()
		defer l.mu.Unlock()
		return free(s) && (l.cfg.Standby == instance.StandbySleep || l.reserved(g) || l.standby.wake.trial)
	})
	if err == nil {
		settle, cancel := context.WithTimeout(ctx, settleTime)
		defer cancel()
		if !l.until(settle, isReady) {
			err = fmt.Errorf("the instance is %s after %v", stateName(l.Status().Status.State), settleTime)
		}
	}
	if err == nil || errors.Is(err, errOther) || ctx.Err() != nil {
		return err
	}
	why := "cannot wake the standby: " + hastate.Reason(err)
	l.tell(ctx, evWakeFailed{why: why})
	return errors.New(why)
}

// suspend puts the instance to sleep or stops it if that is due, and reports whether it did.
func (l *loop) suspend(ctx context.Context, notBefore clock.Instant) (bool, error) {
	select {
	case l.loading <- struct{}{}:
		defer func() { <-l.loading }()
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
	limited, cancel := context.WithTimeout(ctx, instance.DefaultLoadTimeout)
	defer cancel()
	if err := l.cfg.Suspender.Suspend(limited); err != nil {
		return false, err
	}
	settle, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	if !l.until(settle, func(s Snapshot) bool { return !l.occupiesAccelerator(s.Status) }) {
		return false, fmt.Errorf("the instance is still %s after %v", stateName(l.Status().Status.State), settleTime)
	}
	return true, nil
}

// beginSuspend reports whether the instance has been unneeded for long enough. From then on no
// nomination gets consent without a wake-up.
func (h *Holder) beginSuspend(notBefore clock.Instant) bool {
	r, _ := h.cfg.State.Rollout(h.cfg.Group)
	g, _ := h.cfg.State.Group(h.cfg.Group)
	served := g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && g.GetHolder() != h.cfg.NodeID && !g.GetRevoked() &&
		(h.cfg.Current == nil || h.cfg.Current())
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	b := &h.standby
	s := h.snap
	// A rollout has to see the instance work, and may need it for a rollback.
	if !served || rollout.Active(r) || h.reserved(g) || b.wake != nil || now < s.PromisedUntil ||
		!s.Known || s.Phase != phaseIdle.String() || s.Stopping || s.Unclean || !h.occupiesAccelerator(s.Status) {
		b.unneededSince = 0
		return false
	}
	b.unneededSince = cmp.Or(b.unneededSince, now)
	idle := now.Sub(b.unneededSince)
	// Fallback requests that were admitted earlier get time to finish.
	busy := s.Status.InFlight+s.Status.Queued > 0 && idle < reserveSlack
	b.suspending = idle >= suspendAfter && !busy && now >= notBefore
	return b.suspending
}

// occupiesAccelerator reports whether suspending the instance would free anything. A crash loop is
// left alone, so that status keeps showing it.
func (h *Holder) occupiesAccelerator(s Status) bool {
	if h.cfg.Standby == instance.StandbySleep {
		return s.State == pb.InstanceState_INSTANCE_STATE_READY
	}
	return !s.Stopped && (!s.Gone || s.State != pb.InstanceState_INSTANCE_STATE_FAILED)
}
