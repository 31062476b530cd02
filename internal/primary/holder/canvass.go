// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Canvass describes the instance as a candidate. It uses the last status, and also probes the
// instance if the request asks for that.
func (h *Holder) Canvass(ctx context.Context, req *peerpb.CanvassRequest) *peerpb.CanvassResponse {
	probeFailure := h.probeFor(ctx, req)
	snap := h.Status()
	applied, _ := h.cfg.State.Applied()
	state, reason := snap.candidateState(probeFailure)
	// If the lease is being given up, tell the leader how long ago the trouble began.
	var ailing time.Duration
	if snap.Ailing != 0 {
		ailing = h.cfg.Clock.Now().Sub(snap.Ailing)
	}
	code := condition.None
	if reason == snap.Status.Reason { // otherwise the holder knows better than the instance
		code = snap.Status.Code
	}
	unwilling := snap.unwilling(h.cfg.Clock.Now())
	resp := &peerpb.CanvassResponse{
		Present:         true,
		AilingMs:        clock.Millis(ailing),
		RunningMs:       clock.Millis(h.cfg.Clock.Now().Sub(h.startedAt)),
		State:           state,
		Code:            code.Field(),
		Reason:          input.RecordText(reason),
		ModelDigest:     snap.Status.Model.GetDigest(),
		AppliedIndex:    applied,
		Load:            snap.Status.InFlight + snap.Status.Queued,
		Tags:            h.cfg.Tags,
		Unwilling:       unwilling != "",
		UnwillingReason: input.RecordText(unwilling),
	}
	h.describeStandby(resp, snap.Stopping)
	return resp
}

// probeFor runs the probe and the canary that a canvass asks for. It returns why one of them
// failed, or empty. A time limit of 0 in the request means that the check is not wanted.
func (h *Holder) probeFor(ctx context.Context, req *peerpb.CanvassRequest) string {
	probeLimit := time.Duration(req.GetProbeMs()) * time.Millisecond
	if probeLimit == 0 || !h.mayProbe() {
		return ""
	}
	if failure, _ := probe(ctx, probeLimit, h.cfg.Instance.Probe); failure != "" {
		return failure
	}

	canaryLimit := time.Duration(req.GetCanaryMs()) * time.Millisecond
	if canaryLimit == 0 {
		return ""
	}
	failure, timedOut := probe(ctx, canaryLimit, h.cfg.Instance.Canary)
	if failure == "" {
		return ""
	}
	if timedOut {
		failure += fmt.Sprintf(" (if it is only slow, allow more with 'hactl group set %s --promote-timeout %v')",
			req.GetGroup(), 2*canaryLimit)
	}
	return "the model server reports ready, but a canary failed: " + failure
}

// candidateState returns the state that a canvass reports, and its reason. probeFailure is empty
// unless the canvass has probed the instance and that failed.
func (s Snapshot) candidateState(probeFailure string) (pb.InstanceState, string) {
	state := s.Status.State
	runsUnready := state == pb.InstanceState_INSTANCE_STATE_LIVE || state == pb.InstanceState_INSTANCE_STATE_WARM
	givingUpLease := s.Ailing != 0
	switch {
	case !s.Known:
		return state, "no health report yet"
	case probeFailure != "":
		return pb.InstanceState_INSTANCE_STATE_DOWN, probeFailure
	case s.Stopping && runsUnready:
		// A stopping node gives up its lease by itself. Report DRAINING, so that the leader does
		// not treat it as a primary that fails to serve.
		return pb.InstanceState_INSTANCE_STATE_DRAINING, "the node is stopping"
	case givingUpLease && s.isReady():
		// The instance looks healthy, so report why its lease is being given up.
		return state, s.Reason
	}
	return state, cmp.Or(s.Unable, s.Lacks, s.Status.Reason)
}

// Reasons for which a node refuses a nomination.
const (
	reasonStopping = "the node is stopping"
	reasonBackoff  = "the node backs off after a failed promotion"
)

// unwilling is why the instance should not be nominated whatever its state, or empty.
func (s Snapshot) unwilling(now clock.Instant) string {
	switch {
	case s.Stopping:
		return reasonStopping
	case s.Unfenced != "":
		return s.Unfenced
	case s.Unable != "":
		return s.Unable
	case now < s.UnwillingUntil:
		return backoffReason(s.BackoffCause)
	}
	return ""
}

// probe runs one check of the model server with a timeout. It returns why it failed, or empty.
func probe(ctx context.Context, limit time.Duration, ask func(context.Context) error) (failure string, timedOut bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := ask(ctx)
	switch {
	case err == nil:
		return "", false
	case ctx.Err() != nil:
		return fmt.Sprintf("no response within %v", limit), true
	}
	return hastate.Reason(err), false
}
