// SPDX-License-Identifier: Apache-2.0

package dashboard

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestTimeline_DrillsArePlannedUnlessTheyFail(t *testing.T) {
	const failover = pb.TransitionKind_TRANSITION_KIND_FAILOVER
	views := newTimeline([]*pb.Transition{
		{Kind: failover, Reason: "lease expired"},
		{Kind: failover, Reason: "drill: isolate-node; lease expired"},
		{Kind: failover, Reason: "drill: isolate-node; lease expired", Outcome: pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED},
	}, nil)
	for i, want := range []string{warning, planned, bad} {
		if views[i].Level != want {
			t.Errorf("%v is %s, want %s", views[i].Transition, views[i].Level, want)
		}
	}
}
