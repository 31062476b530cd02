// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// nodeReports returns what this node and the others remember.
func (s *Services) nodeReports(there surroundings) []*peerpb.DrainsResponse {
	return append(slices.Collect(maps.Values(there.responses)), s.cfg.Holders.Drains())
}

// addUptimes adds the servers' uptimes to a status.
func (s *Services) addUptimes(res *pb.StatusResponse, there surroundings) {
	for _, report := range s.nodeReports(there) {
		res.Uptimes = append(res.Uptimes, report.GetUptimes()...)
	}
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

// serverEvents returns the newest events of a group's servers, from this node and the others.
func (s *Services) serverEvents(group string, others map[string]*peerpb.DrainsResponse, limit int) []*pb.ServerEvent {
	events := s.cfg.ServerEvents(group)
	for _, report := range others {
		events = append(events, report.GetServerEvents()...)
	}
	slices.SortFunc(events, func(a, b *pb.ServerEvent) int {
		return cmp.Or(cmp.Compare(b.GetUnixMs(), a.GetUnixMs()), cmp.Compare(a.GetNodeId(), b.GetNodeId()))
	})
	return events[:min(len(events), limit)]
}
