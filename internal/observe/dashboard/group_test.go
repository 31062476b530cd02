// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestTimeline_DrillsArePlannedUnlessTheyFail(t *testing.T) {
	const failover = pb.TransitionKind_TRANSITION_KIND_FAILOVER
	views := newTimeline(&pb.HistoryResponse{Transitions: []*pb.Transition{
		{Kind: failover, Reason: "lease expired"},
		{Kind: failover, Reason: "drill: isolate-node; lease expired"},
		{
			Kind:    failover,
			Reason:  "drill: isolate-node; lease expired",
			Outcome: pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED,
		},
	}})
	for i, want := range []string{warning, planned, bad} {
		if views[i].Level != want {
			t.Errorf("%v is %s, want %s", views[i].Transition, views[i].Level, want)
		}
	}
}

func TestTimeline_OutagesWithoutAGrant(t *testing.T) {
	shows(t, "timeline", newTimeline(&pb.HistoryResponse{OtherOutages: []*pb.Outage{
		{StartUnixMs: 8000, Cause: pb.OutageCause_OUTAGE_CAUSE_NODE_LOST, Ongoing: true},
		{StartUnixMs: 2000, DownMs: 3000, Cause: pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM},
	}}), "outage, ongoing", "cause: node lost", "cause: no quorum 3.0 s ended without a new grant")
}
