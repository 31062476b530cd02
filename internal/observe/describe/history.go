// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// History merges the transitions and the canceled switchovers, newest first. It orders by epoch,
// because the nodes' clocks may differ.
func History(resp *pb.HistoryResponse, limit int) []*pb.Transition {
	all := slices.Concat(resp.GetCancelled(), resp.GetTransitions())
	slices.SortStableFunc(all, func(a, b *pb.Transition) int { return cmp.Compare(b.GetEpoch(), a.GetEpoch()) })
	return all[:min(len(all), max(limit, len(resp.GetTransitions())))]
}

// Event is a transition, an outage, or a transition and the outage that it ended.
type Event struct {
	Transition *pb.Transition
	Outage     *pb.Outage
}

// UnixMs is the time of the grant, of the cancellation, or else of the start of the outage.
func (e Event) UnixMs() int64 {
	return cmp.Or(e.Transition.GetGrantedUnixMs(), e.Transition.GetEndedUnixMs(), e.Outage.GetStartUnixMs())
}

// Events is History with the outages. The limit applies to transitions and to other outages
// separately.
func Events(resp *pb.HistoryResponse, limit int) (events []Event) {
	others := resp.GetOtherOutages()
	for _, tr := range History(resp, limit) {
		e := Event{tr, resp.GetOutages()[tr.GetNumber()]}
		for len(others) > 0 && (others[0].GetOngoing() || others[0].GetStartUnixMs() >= e.UnixMs()) {
			events = append(events, Event{Outage: others[0]})
			others = others[1:]
		}
		events = append(events, e)
	}
	for _, o := range others {
		events = append(events, Event{Outage: o})
	}
	return events
}

// TransitionReason says why a transition started, and why it ended as it did.
func TransitionReason(tr *pb.Transition) string { return join(tr.GetReason(), TransitionDetail(tr)) }

// TransitionDetail says why a transition ended as it did. Both the instance's node and the log
// prefix a failed promotion, so one prefix is dropped.
func TransitionDetail(tr *pb.Transition) string {
	const failed = "promotion failed: "
	if rest, ok := strings.CutPrefix(tr.GetDetail(), failed); ok {
		return failed + strings.TrimPrefix(rest, failed)
	}
	return tr.GetDetail()
}

// Downtime returns the milliseconds without service that a transition ended. outage is its entry in
// the availability record; if that is nil, the measured phases are added up.
func Downtime(tr *pb.Transition, outage *pb.Outage) uint64 {
	return cmp.Or(outage.GetDownMs(), tr.GetDetectMs()+tr.GetGrantMs()+tr.GetPromoteMs()+tr.GetServeMs())
}

// Requests summarizes request counts.
func Requests(c *pb.RequestCounts) string {
	return fmt.Sprintf(
		"%d served (%d saved by a retry or resumption), %d failed at a gate, %d failed by the model server",
		c.GetServed(),
		c.GetSaved(), c.GetFailed(), c.GetServerErrors(),
	)
}
