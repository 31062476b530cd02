// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// reportInterval is how much of a gate's counts is lost when its node exits.
const reportInterval = 2 * time.Second

// RequestReporter writes a gate's request counts to the log. They wait in memory while there is no quorum.
type RequestReporter struct {
	NodeID string
	State  *fsm.Machine
	// Take returns the counts since its last call, by group.
	Take    func() map[string]*pb.RequestCounts
	Propose func(context.Context, *pb.Command) (*pb.Result, error)

	// pending are sent unchanged until they commit, so that the state machine recognizes a retry.
	pending []*pb.ReportRequests
}

// Run reports until ctx ends.
func (r *RequestReporter) Run(ctx context.Context) error {
	for retry.Sleep(ctx, timeralign.In(reportInterval)) == nil {
		r.flush(ctx)
	}
	return nil
}

func (r *RequestReporter) flush(ctx context.Context) {
	if len(r.pending) == 0 {
		for group, counts := range r.Take() {
			if _, exists := r.State.Group(group); exists && r.State.FeatureLevel() >= feature.Level3 {
				r.pending = append(r.pending, &pb.ReportRequests{Group: group, NodeId: r.NodeID, Batch: rand.Uint64(), Counts: counts}) //nolint:gosec // not a secret
			}
		}
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	for ; len(r.pending) > 0; r.pending = r.pending[1:] {
		if _, err := r.Propose(ctx, &pb.Command{Op: &pb.Command_ReportRequests{ReportRequests: r.pending[0]}}); err != nil {
			return
		}
	}
}

// sumRequests counts the requests in [since, until), widened to the finest resolution that is
// still kept for since.
func sumRequests(periods []*pb.RequestPeriod, since, until, now int64) *pb.RequestPeriod {
	var step int64
	for _, ring := range state.RequestRings {
		if step = ring.StepMillis; now/step-since/step < ring.Slots {
			break
		}
	}
	sum := &pb.RequestPeriod{StartUnixMs: since - since%step, EndUnixMs: (until + step - 1) / step * step, Counts: &pb.RequestCounts{}}
	for _, p := range periods {
		if start := p.GetStartUnixMs(); p.GetEndUnixMs()-start == step && start >= sum.StartUnixMs && start < sum.EndUnixMs {
			state.AddRequests(sum.Counts, p.GetCounts())
		}
	}
	sum.EndUnixMs = min(sum.EndUnixMs, now)
	return sum
}
