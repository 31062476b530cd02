// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// reportInterval is how much of a gate's counts is lost when its node crashes.
	reportInterval = 2 * time.Second
	finishTimeout  = 500 * time.Millisecond
)

// OnCommit is called when all counts from before an instant are in the log. Only the chaos build
// sets it, at its start.
var OnCommit = func(clock.Instant) {}

// RequestReporter writes a gate's request counts to the log. They wait in memory while there is no
// quorum.
type RequestReporter struct {
	NodeID string
	State  *fsm.Machine
	// Take returns the counts since its last call, by group.
	Take func() map[string]*pb.RequestCounts
	// InFlight returns the number of running requests, by group.
	InFlight func() map[string]uint64
	Propose  func(context.Context, *pb.Command) (*pb.Result, error)
	// Wake connects Finish to Run, which closes each channel that it receives after a report.
	Wake chan chan struct{}

	// process tells the state machine of a crash: the requests that another one had in flight have failed.
	process uint64
	// pending are sent unchanged until they commit, so that the state machine recognizes a retry.
	pending []*pb.ReportRequests
	// collected is when their counts were taken.
	collected clock.Instant
}

// Run reports until ctx ends.
func (r *RequestReporter) Run(ctx context.Context) error {
	r.process = cmp.Or(r.process, reload.RunID(ctx), rand.Uint64()) //nolint:gosec // not a secret
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(clock.InAligned(reportInterval)):
			r.flush(ctx)
		case done := <-r.Wake:
			if len(r.pending) > 0 {
				r.flush(ctx)
			}
			r.flush(ctx)
			close(done)
		}
	}
}

// Finish has Run report once more, so that the requests that a stopping gate has drained do not
// count as failed.
func (r *RequestReporter) Finish() {
	done := make(chan struct{})
	timeout := time.After(finishTimeout)
	select {
	case r.Wake <- done:
		select {
		case <-done:
		case <-timeout:
		}
	case <-timeout:
	}
}

// collect prepares a report for each group that has requests, or had some in flight at this node's
// last report.
func (r *RequestReporter) collect() {
	r.collected = clock.Boot{}.Now()
	counts := r.Take()
	inFlight := r.InFlight()
	unsettled := func(last *pb.ReportRequests) bool { return last.GetNodeId() == r.NodeID && last.GetInFlight() > 0 }
	for _, g := range r.State.Groups() {
		name := g.GetName()
		if counts[name] != nil || inFlight[name] > 0 || slices.ContainsFunc(r.State.RequestReports(name), unsettled) {
			r.pending = append(r.pending, &pb.ReportRequests{
				//nolint:gosec // not a secret
				Group:    name,
				NodeId:   r.NodeID,
				Counts:   counts[name],
				InFlight: inFlight[name],
				Process:  r.process,
				Batch:    rand.Uint64(),
			})
		}
	}
}

func (r *RequestReporter) flush(ctx context.Context) {
	if len(r.pending) == 0 {
		r.collect()
	}
	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	for ; len(r.pending) > 0; r.pending = r.pending[1:] {
		_, err := r.Propose(ctx, &pb.Command{Op: &pb.Command_ReportRequests{ReportRequests: r.pending[0]}})
		if err != nil {
			return
		}
	}
	OnCommit(r.collected)
}

// sumRequests counts the requests in [since, until), widened to the finest resolution that is
// still kept for since.
func sumRequests(periods []*pb.RequestPeriod, since, until, now int64) *pb.RequestPeriod {
	var step int64
	for _, ring := range state.RequestRings {
		step = ring.StepMillis
		if now/step-since/step < ring.Slots {
			break
		}
	}
	sum := &pb.RequestPeriod{
		StartUnixMs: since - since%step,
		EndUnixMs:   (until + step - 1) / step * step,
		Counts:      &pb.RequestCounts{},
	}
	for _, p := range periods {
		start := p.GetStartUnixMs()
		if p.GetEndUnixMs()-start == step && start >= sum.StartUnixMs && start < sum.EndUnixMs {
			state.AddRequests(sum.Counts, p.GetCounts())
		}
	}
	sum.EndUnixMs = min(sum.EndUnixMs, now)
	return sum
}

// addLostGates counts as failed what was in flight at the gates that have stopped reporting and
// responding. The state machine does so only after a restart, because the gate may just be
// isolated.
func (s Server) addLostGates(sum *pb.RequestPeriod, group string, now int64) {
	for _, last := range s.State.RequestReports(group) {
		at := last.GetUnixMs()
		overdue := last.GetInFlight() > 0 && now-at > 2*reportInterval.Milliseconds()
		if overdue && at >= sum.GetStartUnixMs() && at < sum.GetEndUnixMs() && !s.Responds(last.GetNodeId()) {
			sum.Counts.Failed += last.GetInFlight()
		}
	}
}
