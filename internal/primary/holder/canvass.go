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
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Canvass says how the instance stands as a candidate: as it was seen last, or as it is now, if
// that is asked for.
func (h *Holder) Canvass(ctx context.Context, req *pb.CanvassRequest) *pb.CanvassResponse {
	trouble := ""
	if limit := time.Duration(req.GetProbeMs()) * time.Millisecond; limit != 0 && h.mayProbe() {
		trouble = probe(ctx, limit, h.cfg.Instance.Probe)
		limit = time.Duration(req.GetCanaryMs()) * time.Millisecond
		if limit != 0 && trouble == "" {
			if trouble = probe(ctx, limit, h.cfg.Instance.Canary); trouble != "" {
				trouble = "the model server reports ready, but a canary failed: " + trouble
			}
		}
	}
	s := h.Status()
	applied, _ := h.cfg.State.Applied()
	reason := cmp.Or(s.Unable, s.Lacks, s.Status.Reason)
	switch {
	case !s.Known:
		reason = "no health report yet"
	case trouble != "":
		s.Status.State = pb.InstanceState_INSTANCE_STATE_DOWN
		reason = trouble
	case s.Stopping &&
		(s.Status.State == pb.InstanceState_INSTANCE_STATE_LIVE ||
			s.Status.State == pb.InstanceState_INSTANCE_STATE_WARM):
		// It hands over by itself, and not as its clients had nothing of it.
		s.Status.State = pb.InstanceState_INSTANCE_STATE_DRAINING
		reason = "the node is stopping"
	case s.Ailing != 0 && s.Status.State == pb.InstanceState_INSTANCE_STATE_READY:
		reason = s.Reason // over which it gives up its lease, although nothing is known against it
	}
	ailing := time.Duration(0)
	if s.Ailing != 0 {
		ailing = h.cfg.Clock.Now().Sub(s.Ailing)
	}
	unwilling := s.unwilling(h.cfg.Clock.Now())
	return h.describeStandby(&pb.CanvassResponse{
		Present:         true,
		AilingMs:        clock.Millis(ailing),
		RunningMs:       clock.Millis(h.cfg.Clock.Now().Sub(h.began)),
		State:           s.Status.State,
		Reason:          input.RecordText(reason),
		ModelDigest:     s.Status.Model.GetDigest(),
		AppliedIndex:    applied,
		Load:            s.Status.InFlight + s.Status.Queued,
		Tags:            h.cfg.Tags,
		Unwilling:       unwilling != "",
		UnwillingReason: input.RecordText(unwilling),
	}, s)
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

// probe says why the model server does not do what it is asked for, nothing if it does.
func probe(ctx context.Context, limit time.Duration, ask func(context.Context) error) string {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := ask(ctx)
	switch {
	case err == nil:
		return ""
	case ctx.Err() != nil:
		return fmt.Sprintf("no response within %v", limit)
	}
	return hastate.Reason(err)
}
