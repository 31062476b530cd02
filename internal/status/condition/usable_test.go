// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestOtherServes(t *testing.T) {
	const ready = pb.InstanceState_INSTANCE_STATE_READY
	for name, c := range map[string]struct {
		node  string
		state pb.InstanceState
		code  Code
		want  bool
	}{
		"ready":                  {"n1", ready, "", true},
		"asleep":                 {"n1", pb.InstanceState_INSTANCE_STATE_WARM, "", true},
		"itself":                 {"n2", ready, "", false},
		"out of contact":         {"lost", ready, "", false},
		"loading":                {"n1", pb.InstanceState_INSTANCE_STATE_LOADING, "", false},
		"stalled":                {"n3", ready, Stalled, false},
		"wrong, and goes first":  {"n1", ready, WrongAnswers, false},
		"wrong, and goes second": {"n3", ready, WrongAnswers, true},
		"wrong after its turn":   {"n1", ready, StillWrong, true},
	} {
		records := []*pb.Instance{{NodeId: c.node, State: c.state, Code: c.code.Field()}}
		if got := OtherServes(records, "n2", func(node string) bool { return node != "lost" }); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
