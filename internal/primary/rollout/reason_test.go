// SPDX-License-Identifier: Apache-2.0

package rollout_test

import (
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Whoever reads why a rollout went back reads a whole sentence, that begins with what was in the
// way.
func TestNext_Reasons(t *testing.T) {
	const anew = "it has to be started anew"
	instance := func(node, digest, reason string) election.Candidate {
		return election.Candidate{NodeID: node, State: stateReady, ModelDigest: digest, Reason: reason}
	}
	loading, passed := pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING, pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
	for _, c := range []struct {
		n2     pb.RolloutInstanceState
		others []election.Candidate
		want   string
	}{
		{
			loading,
			[]election.Candidate{instance("n2", oldDigest, anew), instance("n3", oldDigest, "")},
			"n2 is loading the model: " + anew,
		},
		{
			passed,
			[]election.Candidate{instance("n2", oldDigest, anew), instance("n3", oldDigest, "")},
			"n2 is reloading the model: " + anew,
		},
		{passed, []election.Candidate{instance("n2", oldDigest, "")}, "n2 is reloading the model"},
		{passed, nil, "no standby can take over with the model: there is no standby"},
	} {
		d := rollout.Next(rollout.View{
			Rollout: &pb.Rollout{
				Phase:     running,
				Target:    ref(newDigest),
				Previous:  ref(oldDigest),
				Plan:      &pb.RolloutPlan{StepMs: 60_000, WholeMs: 600_000},
				Instances: []*pb.RolloutInstance{{NodeId: "n2", Desired: ref(newDigest), State: c.n2}},
			},
			Group:     &pb.Group{Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "n1"},
			Instances: append(c.others, instance("n1", oldDigest, "")),
			InStep:    2 * time.Minute,
		})
		if want := "no progress for 1m0s: " + c.want; d.Step != rollout.GoBack || d.Reason != want {
			t.Errorf("%v %q, want %q", d.Step, d.Reason, want)
		}
	}
}
