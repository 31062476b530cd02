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
	return fmt.Sprintf("%d served (%d saved by a retry or resumption), %d failed at a gate, %d failed by the model server",
		c.GetServed(), c.GetSaved(), c.GetFailed(), c.GetServerErrors())
}
