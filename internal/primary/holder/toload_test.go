// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"cmp"
	"testing"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// An instance that is no use as it is gets the model that it should have, whatever its state, if
// that is done by starting it anew: what it was started with may never work. One that will do as it
// is does not try again what has failed.
func TestToLoad(t *testing.T) {
	const (
		down    = pb.InstanceState_INSTANCE_STATE_DOWN
		failed  = pb.InstanceState_INSTANCE_STATE_FAILED
		loading = pb.InstanceState_INSTANCE_STATE_LOADING
		ready   = pb.InstanceState_INSTANCE_STATE_READY
		back    = pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
		givenUp = pb.RolloutPhase_ROLLOUT_PHASE_FAILED
	)
	older, newer := &pb.ModelRef{
		Name:    "m",
		Version: "1",
		Digest:  "sha256:a",
	}, &pb.ModelRef{
		Name:    "m",
		Version: "2",
		Digest:  "sha256:b",
	}
	for _, c := range []struct {
		name         string
		state        pb.InstanceState
		has, started *pb.ModelRef
		wants        *pb.ModelRef // nil: the old one
		phase        pb.RolloutPhase
		lacks        string
		loads        bool
	}{
		{name: "it ends with the new one again and again", state: failed, started: newer, phase: back, loads: true},
		{name: "it is down with the new one", state: down, started: newer, phase: back, loads: true},
		{name: "it never gets ready with the new one", state: loading, started: newer, phase: back, loads: true},
		{name: "it is on its way with the right one", state: loading, started: older, phase: back},
		{name: "somebody else starts it", state: down, phase: back},
		{name: "and it had the new one", state: down, has: newer, phase: back},
		{name: "it has the new one", state: ready, has: newer, phase: back, loads: true},
		{
			name:  "it could not get the old one",
			state: ready,
			has:   newer,
			phase: back,
			lacks: "no such file",
			loads: true,
		},
		{name: "the way back was given up", state: ready, has: newer, phase: givenUp, loads: true},
		{name: "and it could not get the old one", state: ready, has: newer, phase: givenUp, lacks: "no such file"},
		{name: "and is started anew", state: loading, started: newer, phase: givenUp, lacks: "no such file"},
		{
			name:    "and ends with the new one again and again",
			state:   failed,
			started: newer,
			phase:   givenUp,
			lacks:   "no such file",
			loads:   true,
		},
		{
			name:  "and another one is wanted now",
			state: ready,
			has:   newer,
			wants: &pb.ModelRef{Digest: "sha256:c"},
			phase: givenUp,
			lacks: "no file",
			loads: true,
		},
	} {
		h := &Holder{cfg: Config{Clock: clock.Boot{}, NodeID: "n1"}}
		got := h.modelToLoad(Snapshot{
			Known:   true,
			Phase:   phaseIdle.String(),
			Wanted:  cmp.Or(c.wants, older),
			Lacks:   c.lacks,
			Status:  Status{State: c.state, Model: c.has, Started: c.started},
			Rollout: &pb.Rollout{Phase: c.phase, Target: newer, Previous: older},
		})
		if (got != nil) != c.loads {
			t.Errorf("%s: it is to load %v", c.name, got)
		}
	}
}
