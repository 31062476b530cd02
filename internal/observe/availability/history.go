// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"slices"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// History returns OutagesOf the newest transitions of g, and all other outages since the oldest of
// them, newest first.
func (s Server) History(
	g *pb.Group,
	history []*pb.Transition,
	level pb.ReadLevel,
) (ended map[uint64]*pb.Outage, others []*pb.Outage) {
	spans, cursor := s.State.Availability(g.GetName())
	end := cursor.GetSeenUnixMs()
	ongoing := cursor.GetEpoch() >= g.GetEpoch()
	if ongoing && level != pb.ReadLevel_READ_LEVEL_LOCAL {
		end = max(end, s.Now().UnixMilli())
	}
	if open := state.OpenSpan(cursor, end); len(open.GetDown()) > 0 {
		others = append(others, outageOf(open, ongoing))
	}
	for _, span := range slices.Backward(spans) {
		if span.GetMerged() ||
			len(span.GetDown()) == 0 ||
			len(history) > 0 && span.GetEndUnixMs() <= history[len(history)-1].GetGrantedUnixMs() {
			continue
		}
		if !slices.ContainsFunc(history, func(t *pb.Transition) bool {
			return t.GetEndedUnixMs() == span.GetEndUnixMs()
		}) {
			others = append(others, outageOf(span, false))
		}
	}
	return OutagesOf(history, spans), others
}

// OutagesOf returns the outage that each transition ended, by transition number. One log entry
// ends both, so they have the same end time.
func OutagesOf(history []*pb.Transition, spans []*pb.AvailabilitySpan) map[uint64]*pb.Outage {
	outages := map[uint64]*pb.Outage{}
	for _, t := range history {
		for _, s := range spans {
			if !s.GetMerged() && len(s.GetDown()) > 0 && s.GetEndUnixMs() == t.GetEndedUnixMs() {
				outages[t.GetNumber()] = outageOf(s, false)
			}
		}
	}
	return outages
}
