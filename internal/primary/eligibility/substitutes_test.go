// SPDX-License-Identifier: Apache-2.0

package eligibility

import (
	"fmt"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSubstitutes_AreReadyEligibleAndHaveThePrimarysModel(t *testing.T) {
	const ready = pb.InstanceState_INSTANCE_STATE_READY
	v1, v2 := &pb.ModelRef{Digest: "v1"}, &pb.ModelRef{Digest: "v2"}
	instances := []*pb.Instance{
		{NodeId: "primary", State: ready, Model: v1},
		{NodeId: "plain", State: ready, Model: v1},
		{NodeId: "preferred", State: ready, Model: v1, Tags: &pb.InstanceTags{Priority: 1}},
		{NodeId: "asleep", State: pb.InstanceState_INSTANCE_STATE_WARM, Model: v1},
		{NodeId: "upgraded", State: ready, Model: v2},
		{NodeId: "excluded", State: ready, Model: v1, Tags: &pb.InstanceTags{NoFailover: true}},
	}
	const serving, vacant = pb.GroupPhase_GROUP_PHASE_SERVING, pb.GroupPhase_GROUP_PHASE_VACANT
	for want, g := range map[string]*pb.Group{
		"[preferred plain]":         {Holder: "primary", Phase: serving},
		"[preferred plain primary]": {LastHolder: "primary", Phase: vacant},
		"[upgraded]":                {Phase: vacant, DesiredModel: v2},
		"[]":                        {Holder: "upgraded", Phase: serving},
	} {
		if got := fmt.Sprint(Substitutes(g, nil, instances, nil)); got != want {
			t.Errorf("%v: got %s, want %s", g, got, want)
		}
	}
}
