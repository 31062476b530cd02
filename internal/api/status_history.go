// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/serverlog"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// nodeReports returns what this node and the others remember.
func (s *Services) nodeReports(there surroundings) []*peerpb.DrainsResponse {
	return append(slices.Collect(maps.Values(there.responses)), s.cfg.Holders.Drains())
}

// addUptimes adds the servers' uptimes to a status.
func addUptimes(res *pb.StatusResponse, there surroundings) {
	res.Uptimes = there.uptimes
	slices.SortFunc(res.Uptimes, func(a, b *pb.ServerUptime) int {
		return cmp.Or(cmp.Compare(a.GetGroup(), b.GetGroup()), cmp.Compare(a.GetNodeId(), b.GetNodeId()))
	})
}

// addHistory adds to problems when they began.
func (s *Services) addHistory(res *pb.StatusResponse, there surroundings, problems []problem.Problem) {
	reports := s.nodeReports(there)

	// The earliest start counts, because a voter may have restarted since.
	res.ProblemSinceUnixMs = map[string]int64{}
	cluster := problem.In(res)
	for i, p := range problems {
		line := p.String()
		id := cluster.ID(p)
		var starts []int64
		if !p.Since.IsZero() {
			starts = append(starts, p.Since.UnixMilli())
		}
		for _, report := range reports {
			if start, ok := report.GetProblemStarts()[id]; ok {
				starts = append(starts, start)
			}
		}
		if len(starts) > 0 {
			problems[i].Since = time.UnixMilli(slices.Min(starts))
			res.ProblemSinceUnixMs[line] = slices.Min(starts)
		}
	}
}

// newestServerEvents returns the newest of the events that the nodes have reported.
func newestServerEvents(known *peerpb.DrainsResponse, limit int) []*pb.ServerEvent {
	events := serverlog.MergeLost(known.GetServerEvents())
	slices.SortFunc(events, func(a, b *pb.ServerEvent) int {
		return cmp.Or(cmp.Compare(b.GetUnixMs(), a.GetUnixMs()), cmp.Compare(a.GetNodeId(), b.GetNodeId()))
	})
	return events[:min(len(events), limit)]
}
