// SPDX-License-Identifier: Apache-2.0

package api

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestInstanceProblems_Rollout: a server that a rollout starts anew is not one that somebody has to
// look at.
func TestInstanceProblems_Rollout(t *testing.T) {
	ready, down := pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_DOWN
	old, next := &pb.ModelRef{
		Name:    "m",
		Version: "1",
		Digest:  "old",
	}, &pb.ModelRef{Name: "m", Version: "2", Digest: "new"}
	g := &pb.Group{Name: "chat", Holder: "n1", DesiredModel: old}
	instances := []*pb.Instance{
		{NodeId: "n1", State: ready, Model: old},
		{Group: "chat", NodeId: "n2", State: down},
		{NodeId: "n3", State: ready, Model: old},
	}
	for _, tc := range []struct {
		phase pb.RolloutPhase
		want  string
	}{
		{pb.RolloutPhase_ROLLOUT_PHASE_RUNNING, "a rollout is updating it to m:2, see hactl rollout status chat"},
		{pb.RolloutPhase_ROLLOUT_PHASE_DONE, "check its model server and node"},
	} {
		r := &pb.Rollout{Phase: tc.phase, Target: next, Previous: old, Instances: []*pb.RolloutInstance{
			{NodeId: "n2", Desired: next, State: pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING},
		}}
		if all := instanceProblems(g, instances, r); len(all) != 1 || !strings.Contains(all[0].Advice, tc.want) {
			t.Errorf("%v: %q, want %q", tc.phase, all, tc.want)
		}
	}
}
