// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestForRollout(t *testing.T) {
	target := &pb.ModelRef{Digest: "new"}
	current := &pb.Rollout{
		Phase:     pb.RolloutPhase_ROLLOUT_PHASE_RUNNING,
		Target:    target,
		Instances: []*pb.RolloutInstance{{NodeId: "told", Desired: target}},
	}
	resting := func(node, state string) *pb.Instance {
		return &pb.Instance{NodeId: node, State: pb.InstanceState_INSTANCE_STATE_WARM, SpareState: state}
	}
	primary := &pb.Instance{NodeId: "primary"}
	idle := resting("idle", StandingBy)
	for name, c := range map[string]struct {
		records []*pb.Instance
		want    string
		failed  bool
	}{
		"no spare":          {records: []*pb.Instance{primary}},
		"another server":    {records: []*pb.Instance{primary, {NodeId: "standby"}, idle}},
		"nothing to change": {records: []*pb.Instance{{NodeId: "primary", Model: target}, idle}},
		"one that works":    {records: []*pb.Instance{primary, resting("a", Failed), idle}, want: "idle"},
		"the version fails": {records: []*pb.Instance{primary, idle, resting("told", Failed)}, want: "told", failed: true},
	} {
		got, needed := ForRollout(&pb.Group{Holder: "primary"}, current, c.records)
		failed := got.State == pb.InstanceState_INSTANCE_STATE_FAILED
		if got.NodeID != c.want || needed != (c.want != "") || failed != c.failed {
			t.Errorf("%s: %+v, %v", name, got, needed)
		}
	}
}
