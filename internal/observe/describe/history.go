// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"cmp"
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
