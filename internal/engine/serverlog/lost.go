// SPDX-License-Identifier: Apache-2.0

package serverlog

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// MergeLost returns the events of one group, oldest first, with one for each time that a node was
// unreachable. Each voter records that by itself, but not while it is down. The earliest start
// and the earliest return count. It does not change events.
func MergeLost(events []*pb.ServerEvent) (merged []*pb.ServerEvent) {
	byTime := func(a, b *pb.ServerEvent) int {
		return cmp.Or(cmp.Compare(a.GetUnixMs(), b.GetUnixMs()), cmp.Compare(a.GetNodeId(), b.GetNodeId()))
	}
	latest := map[string]*pb.ServerEvent{} // by node
	for _, event := range slices.SortedStableFunc(slices.Values(events), byTime) {
		if event.GetKind() != Unreachable {
			merged = append(merged, event)
			continue
		}

		known := latest[event.GetNodeId()]
		end := known.GetReturnedUnixMs()
		returned := event.GetReturnedUnixMs()
		switch {
		case known == nil || end != 0 && end <= event.GetUnixMs():
			latest[event.GetNodeId()] = proto.CloneOf(event)
			merged = append(merged, latest[event.GetNodeId()])
		case returned != 0 && (end == 0 || returned < end):
			known.ReturnedUnixMs = returned
		}
	}
	return merged
}
