// SPDX-License-Identifier: Apache-2.0

package clustermetrics

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/metrictest"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leads, asked := true, 0
		s := &Status{
			NodeID: "n1", Leads: func() bool { return leads },
			Age: func(index uint64) time.Duration { return time.Duration(101-index) * time.Second },
			Read: func(_ context.Context, req *pb.StatusRequest) (*pb.StatusResponse, error) {
				if req.GetAskOthers() {
					asked++
				}
				return &pb.StatusResponse{
					AppliedIndex: 100,
					Quorum:       &pb.Quorum{Voters: 5, Reachable: 4, CanLose: 1},
					ProblemDetails: []*pb.Problem{
						{Code: "disk-full", Host: "a", NodeId: "n1", Related: []*pb.Problem{{Code: "node-behind"}}},
						{Code: "no-standby", Group: "chat"},
					},
					Standbys: []*pb.Standbys{{Group: "chat", Eligible: 2}},
					Members: []*pb.Member{
						{NodeId: "n1", Reachable: true},
						{NodeId: "ahead", Reachable: true, AppliedIndex: 101},
						{NodeId: "dead", AppliedIndex: 60},
						{NodeId: "new", Reachable: true},
					},
				}, nil
			},
		}
		metrictest.Expect(t, metrictest.Scrape(t, s), map[string]float64{
			`hastate_voters`:                                5,
			`hastate_voters_reachable`:                      4,
			`hastate_failure_tolerance`:                     1,
			`hastate_status_problems`:                       2,
			`hastate_node_info{node_id="n1"}`:               1,
			`hastate_group_eligible_standbys{group="chat"}`: 2,
			`hastate_peer_reachable{peer="n1"}`:             metrictest.Absent,
			`hastate_peer_reachable{peer="dead"}`:           0,
			`hastate_peer_lag_entries{peer="dead"}`:         40,
			`hastate_peer_lag_seconds{peer="dead"}`:         40,
			`hastate_peer_lag_entries{peer="ahead"}`:        0,
			`hastate_peer_lag_seconds{peer="ahead"}`:        0,
			`hastate_peer_lag_entries{peer="new"}`:          metrictest.Absent,

			`hastate_status_problem{code="disk-full",group="",host="a",key="",node_id="n1"}`:   1,
			`hastate_status_problem{code="no-standby",group="chat",host="",key="",node_id=""}`: 1,
		})
		metrictest.Scrape(t, s)
		if asked != 1 {
			t.Errorf("two scrapes at once queried the peers %d times", asked)
		}
		_ = retry.Sleep(t.Context(), statusTTL)
		metrictest.Scrape(t, s)
		if asked != 2 {
			t.Errorf("the peers were queried %d times, want 2", asked)
		}
		leads = false
		metrictest.Expect(t, metrictest.Scrape(t, s), map[string]float64{
			`hastate_peer_reachable{peer="ahead"}`:          1,
			`hastate_peer_lag_entries{peer="dead"}`:         metrictest.Absent,
			`hastate_group_eligible_standbys{group="chat"}`: metrictest.Absent,
		})
		if asked != 2 {
			t.Error("a follower queried its peers")
		}
	})
}
