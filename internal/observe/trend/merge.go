// SPDX-License-Identifier: Apache-2.0

package trend

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/serverlog"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fetchTimeout is how long Merged waits for another voter.
const fetchTimeout = time.Second

// Merged returns a group's record from those of all voters that respond. A voter's own record has
// nothing, or only its own view, for the time that it was down or cut off.
func (s Sampler) Merged(ctx context.Context, group string) *pb.GetTrendResponse {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()

	voters := s.voters()
	records := make([]*pb.GetTrendResponse, len(voters))
	var fetching sync.WaitGroup
	for i, voter := range voters {
		if voter.GetNodeId() == s.NodeID {
			records[i] = s.Record.Group(group)
		} else if voter.GetReachable() {
			fetching.Go(func() { records[i], _ = s.Fetch(ctx, voter.GetNodeId(), group) }) // the others will do
		}
	}
	fetching.Wait()
	return merge(records)
}

// merge takes for each interval the sample to which the most members have responded. The order of
// the records does not matter.
func merge(records []*pb.GetTrendResponse) *pb.GetTrendResponse {
	var samples []*pb.TrendSample
	var lost []*pb.ServerEvent
	for _, record := range records {
		samples = append(samples, record.GetSamples()...)
		lost = append(lost, record.GetLostServers()...)
	}

	slot := func(s *pb.TrendSample) int64 { return time.UnixMilli(s.GetUnixMs()).Round(Interval).UnixMilli() }
	slices.SortFunc(samples, func(a, b *pb.TrendSample) int {
		return cmp.Or(
			cmp.Compare(slot(a), slot(b)),
			cmp.Compare(b.GetResponding(), a.GetResponding()),
			cmp.Compare(b.GetUnixMs(), a.GetUnixMs()),
			cmp.Compare(b.GetServed(), a.GetServed()),
		)
	})
	samples = slices.CompactFunc(samples, func(a, b *pb.TrendSample) bool { return slot(a) == slot(b) })

	// A voter was only cut off if the others have seen the model served meanwhile.
	lost = slices.DeleteFunc(lost, func(e *pb.ServerEvent) bool {
		isDuring := func(s *pb.TrendSample) bool {
			const margin = 5000 // in milliseconds: voters sample at nearly the same times
			hasEnded := e.GetReturnedUnixMs() != 0 && s.GetUnixMs() > e.GetReturnedUnixMs()-margin
			return s.GetUnixMs() > e.GetUnixMs()-margin && !hasEnded
		}
		first := slices.IndexFunc(samples, isDuring)
		return e.GetReason() == lostWithQuorum && first >= 0 && samples[first].GetServing() > 0
	})
	return bounded(samples, serverlog.MergeLost(lost))
}

// bounded returns a record with the newest samples and events.
func bounded(samples []*pb.TrendSample, lost []*pb.ServerEvent) *pb.GetTrendResponse {
	return &pb.GetTrendResponse{
		Samples:     samples[max(0, len(samples)-maxSamples):],
		LostServers: lost[max(0, len(lost)-serverlog.MaxEvents):],
	}
}
