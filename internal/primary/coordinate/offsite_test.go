// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// twoSites has an instance on n1 and a ready one on the off-site replica r1.
type twoSites struct {
	State
	Peers
	main         pb.InstanceState
	askedOffSite atomic.Bool
}

func (*twoSites) Instances(string) []*pb.Instance {
	return []*pb.Instance{{NodeId: "n1"}, {NodeId: "r1", State: pb.InstanceState_INSTANCE_STATE_READY}}
}
func (*twoSites) Applied() (index, term uint64)      { return 0, 0 }
func (*twoSites) Rollout(string) (*pb.Rollout, bool) { return nil, false }

func (s *twoSites) Canvass(_ context.Context, node string, _ *peerpb.CanvassRequest) (*peerpb.CanvassResponse, error) {
	if node == "n1" {
		return &peerpb.CanvassResponse{Present: true, State: s.main}, nil
	}
	s.askedOffSite.Store(true)
	return &peerpb.CanvassResponse{Present: true, State: pb.InstanceState_INSTANCE_STATE_READY}, nil
}

func TestCanvass_AsksOffSiteOnlyIfItCouldWin(t *testing.T) {
	const ready, down = pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_DOWN
	for name, tc := range map[string]struct {
		main    pb.InstanceState
		allowed bool
		choice  choice
		want    string
	}{
		"main site ready":          {ready, false, choice{}, "[n1]"},
		"main site down":           {down, false, choice{}, "[]"},
		"forced":                   {down, false, choice{force: true}, "[]"},
		"named":                    {ready, false, choice{only: "r1"}, "[r1]"},
		"allowed, main site ready": {ready, true, choice{}, "[n1]"},
		"allowed, main site down":  {down, true, choice{}, "[r1]"},
	} {
		s := &twoSites{main: tc.main}
		c := &Coordinator{calls: make(chan struct{}, 2), cfg: Config{
			State:   s,
			Peers:   s,
			Profile: election.Lan,
			Clock:   &clock.Fake{},
			OffSite: func() eligibility.OffSite { return eligibility.OffSite{"r1": "b"} },
		}}
		g := &pb.Group{Policy: &pb.GroupPolicy{OffSiteFailover: tc.allowed}}
		ranked, _ := c.rank(g, c.canvassFor(t.Context(), g, tc.choice), tc.choice)
		var got []string
		for _, cand := range ranked {
			got = append(got, cand.NodeID)
		}
		if fmt.Sprint(got) != tc.want || s.askedOffSite.Load() != (tc.want == "[r1]") {
			t.Errorf("%s: ranked %v, want %s; r1 was asked: %v", name, got, tc.want, s.askedOffSite.Load())
		}
	}
}
