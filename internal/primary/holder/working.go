// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// trialInterval is the least time between two attempts of TryServer.
const trialInterval = 10 * time.Second

// TryServer tests in the background whether the model server can become READY, without waiting for
// a nomination to need it. It starts a cold standby that has never been READY, which is then
// suspended as usual, and loads the model of a server that has none in memory.
func (h *Holder) TryServer() {
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	snap := h.snap
	busy := !freeToLoad(snap) || h.standby.wake != nil
	if h.cfg.Spare || busy || now < h.standby.nextTrial {
		return
	}
	switch {
	case snap.NeverRan:
		h.standby.nextTrial = now.Add(trialInterval)
		h.standby.wake = &wake{trial: true, digest: snap.Status.Model.GetDigest(), done: make(chan struct{})}
		retry.Wake(h.wakeRequested)
	case snap.Status.State == pb.InstanceState_INSTANCE_STATE_LIVE:
		select {
		case h.loadSlot <- struct{}{}:
		default:
			return // another load is in progress
		}
		h.standby.nextTrial = now.Add(trialInterval)
		go func() { // ends with the holder's context
			defer func() { <-h.loadSlot }()
			_ = h.makeReady() // it logs a failure, and the server stays LIVE
		}()
	}
}

// WhyNotWorking is empty if the model server can serve, now or once it is woken or has loaded its
// model.
func (h *Holder) WhyNotWorking() string {
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	snap := h.snap
	state := h.snap.Status.State
	asleep := state == pb.InstanceState_INSTANCE_STATE_WARM && h.cfg.Standby.Suspends()
	wakesOnDemand := asleep || h.standby.suspending || h.standby.wake != nil
	switch {
	case !snap.Known:
		return "the model server has not responded yet"
	case snap.isReady() && snap.in(phaseServing):
		return ""
	case snap.isReady() && now >= snap.UnwillingUntil:
		// The back-off is over, so an earlier promotion error is left out. The model may only have
		// been downloading then.
		return cmp.Or(snap.Unfenced, snap.Lacks)
	case snap.isReady(), state == pb.InstanceState_INSTANCE_STATE_LIVE, wakesOnDemand:
		// It can serve, unless a promotion, a Demote or a load has failed.
		return cmp.Or(snap.PromoteError, snap.Unfenced, snap.Lacks)
	default:
		return "the model server is " + stateName(state) + ": " + snap.Status.Reason
	}
}
