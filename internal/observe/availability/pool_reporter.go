// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	sampleInterval = 500 * time.Millisecond
	// maxSampleGapMs is the longest time between two samples of a process that was not paused.
	maxSampleGapMs = 2000
	// ongoingStepMs is how often the coverage of an ongoing outage is recorded.
	ongoingStepMs = 5000
	// electionLeases is how long a connected node may be without a leader, in leases.
	electionLeases = 3
	// maxIntervals bounds the stretches of one condition.
	maxIntervals = 256
)

// ServerSample is the state of a local model server at one moment.
type ServerSample struct {
	// Serving is set if it takes balanced requests, and does not fail them.
	Serving bool
	// Primary is set if it holds the lease.
	Primary bool
	// Leaderless is set if its node knows of no leader.
	Leaderless bool
	// Requests counts the requests that it has answered lately.
	Requests uint64
}

// PoolReporter records the parts of a group's outages in which the local server could serve. They
// wait in memory while there is no quorum.
type PoolReporter struct {
	Group   string
	State   *fsm.Machine
	Sample  func() ServerSample
	Propose func(context.Context, *pb.Command) (*pb.Result, error)

	// recorded is the number of the newest span that needs nothing more from this node.
	recorded uint64

	// mu guards the fields below.
	mu         sync.Mutex
	sampledAt  int64
	requests   uint64
	serving    stretches
	primary    stretches
	leaderless stretches
}

// stretches are the intervals in which each sample met a condition.
type stretches []interval

// extend adds a sample. previous is the time of the one before.
func (s *stretches) extend(holds bool, previous, now int64) {
	if !holds {
		return
	}
	last := len(*s) - 1
	if last >= 0 && (*s)[last].End == previous && now >= previous && now-previous <= maxSampleGapMs {
		(*s)[last].End = now
		return
	}
	*s = append((*s)[max(0, len(*s)+1-maxIntervals):], interval{now, now})
}

// Run samples and records until ctx ends. The samples go on while a proposal waits for a quorum.
func (r *PoolReporter) Run(ctx context.Context) error {
	var sampling sync.WaitGroup
	defer sampling.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	sampled := make(chan int64, 1)
	sampling.Go(func() {
		defer close(sampled)
		for retry.Sleep(ctx, clock.InAligned(sampleInterval)) == nil {
			now := time.Now().UnixMilli()
			r.observe(r.Sample(), now)
			select {
			case sampled <- now:
			default:
			}
		}
	})
	for now := range sampled {
		r.record(ctx, now)
	}
	return nil
}

func (r *PoolReporter) observe(sample ServerSample, now int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serving.extend(sample.Serving, r.sampledAt, now)
	r.primary.extend(sample.Primary, r.sampledAt, now)

	// The quorum may be lost after an outage has begun. A server that clients reach is not cut off.
	reached := sample.Requests > r.requests
	r.leaderless.extend(sample.Leaderless && !reached, r.sampledAt, now)
	r.requests = sample.Requests
	r.sampledAt = now
}

// record adds what the samples up to now say about new outages. After a failure, such as another
// node's write in between, the next call tries again.
func (r *PoolReporter) record(ctx context.Context, now int64) {
	if cursor := r.State.AvailabilityCursor(r.Group); cursor.GetRecent() == r.recorded && cursor.GetCause() == 0 {
		return
	}
	spans, cursor := r.State.Availability(r.Group)
	covered, revision, err := readCoverage(r.State, r.Group)
	if err != nil {
		return // status reports a failing disk
	}

	// If the group was deleted and created again, the subtraction wraps, and all spans are new.
	newSpans := min(cursor.GetRecent()-r.recorded, uint64(len(spans)))
	changed := false
	for _, span := range spans[uint64(len(spans))-newSpans:] {
		if span.GetMerged() || len(span.GetDown()) == 0 {
			continue
		}
		const ongoing = false
		if covered.add(span, ongoing, r.servingIn(span)) > 0 {
			changed = true
		}
	}
	if open := state.OpenSpan(cursor, now); len(open.GetDown()) > 0 {
		const ongoing = true
		if covered.add(open, ongoing, r.servingIn(open)) >= ongoingStepMs {
			changed = true
		}
	}
	if changed && !r.store(ctx, covered, revision) {
		return
	}

	// The leader's clock may be ahead, and then the last outage needs further samples.
	if cursor.GetSinceUnixMs() <= now {
		r.recorded = cursor.GetRecent()
	}
}

// servingIn returns the times at which clients could use the local server, as far as they count for
// one outage. A server may be ready although no client reaches it.
func (r *PoolReporter) servingIn(outage *pb.AvailabilitySpan) (serving []interval) {
	group, _ := r.State.Group(r.Group)
	r.mu.Lock()
	defer r.mu.Unlock()

	cause := outage.GetDown()[0].GetCause()
	if cause == pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM {
		return slices.Clone(r.serving)
	}

	// The others had a quorum, so a long time without a leader means that this node was cut off.
	isolated := slices.DeleteFunc(slices.Clone(r.leaderless), func(i interval) bool {
		return i.length() <= electionLeases*int64(group.GetTtlMs())
	})
	start := outage.GetStartUnixMs()
	atStart := func(i interval) bool { return i.Start <= start && start <= i.End+sampleInterval.Milliseconds() }
	causedIt := blamesPrimary(cause) && slices.ContainsFunc(r.primary, atStart)
	for _, run := range r.serving {
		if !causedIt || run.Start > start {
			serving = append(serving, run.without(isolated)...)
		}
	}
	return serving
}

// blamesPrimary reports whether an outage shows that the primary could not serve, whatever its own
// node saw.
func blamesPrimary(cause pb.OutageCause) bool {
	return cause != pb.OutageCause_OUTAGE_CAUSE_FORCED_FAILOVER && cause != pb.OutageCause_OUTAGE_CAUSE_RESTORE
}

// store replaces the record if it still has that revision.
func (r *PoolReporter) store(ctx context.Context, covered coverage, revision uint64) (ok bool) {
	value, err := json.Marshal(covered)
	if err != nil {
		return false
	}
	put := &pb.PutRequest{
		Session:    &pb.Session{Group: auth.FleetGroup, Id: coveragePrefix + r.Group, Value: value},
		IfRevision: revision,
		IfAbsent:   revision == 0,
	}
	ops := &pb.SessionOps{Ops: []*pb.SessionOp{{Op: &pb.SessionOp_Put{Put: put}}}}

	ctx, cancel := context.WithTimeout(ctx, proposeTimeout)
	defer cancel()
	result, err := r.Propose(ctx, &pb.Command{Op: &pb.Command_Sessions{Sessions: ops}})
	if err == nil && result.GetCode() != pb.ResultCode_RESULT_CODE_OK &&
		result.GetCode() != pb.ResultCode_RESULT_CODE_CONFLICT {
		<-ctx.Done() // a limit will not go away soon, and each try is a log entry
	}
	return err == nil && result.GetCode() == pb.ResultCode_RESULT_CODE_OK
}
