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

// TryServer does in the background what only a nomination would do otherwise, to show that it
// works. It starts a cold standby that has never been READY, which is then suspended as usual, and
// loads the model of a server that has none in memory.
func (h *Holder) TryServer() {
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.snap
	b := &h.standby
	switch {
	case h.cfg.Spare || !free(s) || b.wake != nil || now < b.nextTrial:
	case s.NeverRan:
		b.nextTrial = now.Add(trialInterval)
		b.wake = &wake{trial: true, digest: s.Status.Model.GetDigest(), done: make(chan struct{})}
		retry.Wake(h.wakeRequested)
	case s.Status.State == pb.InstanceState_INSTANCE_STATE_LIVE:
		select {
		case h.loading <- struct{}{}:
			b.nextTrial = now.Add(trialInterval)
			go func() { // ends with the holder's context
				defer func() { <-h.loading }()
				_ = h.makeReady() // it logs a failure, and the server stays LIVE
			}()
		default:
		}
	}
}

// WhyNotWorking is empty if the model server can serve, now or once it is woken or has loaded its
// model.
func (h *Holder) WhyNotWorking() string {
	now := h.cfg.Clock.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.snap
	state := h.snap.Status.State
	switch {
	case !s.Known:
		return "the model server has not responded yet"
	case state == pb.InstanceState_INSTANCE_STATE_READY && s.Phase == phaseServing.String():
		return ""
	case state == pb.InstanceState_INSTANCE_STATE_READY && now >= s.UnwillingUntil:
		// A failed promotion counts only during its backoff: the model may have been downloading
		// then.
		return cmp.Or(s.Unfenced, s.Lacks)
	case state == pb.InstanceState_INSTANCE_STATE_READY, state == pb.InstanceState_INSTANCE_STATE_LIVE,
		h.standby.suspending, h.standby.wake != nil,
		state == pb.InstanceState_INSTANCE_STATE_WARM && h.cfg.Standby.Suspends():
		return cmp.Or(s.PromoteError, s.Unfenced, s.Lacks)
	default:
		return "the model server is " + stateName(state) + ": " + s.Status.Reason
	}
}
