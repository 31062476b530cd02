// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const codePrecondition = pb.ResultCode_RESULT_CODE_PRECONDITION

// rolloutMachine has a group with two instances that wants version 1; 2 is there too.
func rolloutMachine(t *testing.T) *Machine {
	t.Helper()
	m := newMachine(t)
	must(t, m, registerModel("m", "1", digestA), registerModel("m", "2", digestB), report("g", "n1"), report("g", "n2"))
	return m
}

const (
	take     = pb.RolloutStep_ROLLOUT_STEP_TAKE
	pass     = pb.RolloutStep_ROLLOUT_STEP_PASS
	toSwitch = pb.RolloutStep_ROLLOUT_STEP_SWITCH
	end      = pb.RolloutStep_ROLLOUT_STEP_END
	back     = pb.RolloutStep_ROLLOUT_STEP_GO_BACK
	giveUp   = pb.RolloutStep_ROLLOUT_STEP_GIVE_UP

	abort    = pb.RolloutOrder_ROLLOUT_ORDER_ABORT
	rollBack = pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK
	halt     = pb.RolloutOrder_ROLLOUT_ORDER_PAUSE
	goOn     = pb.RolloutOrder_ROLLOUT_ORDER_RESUME
)

// TestRolloutSurvives a flush and a restart.
func TestRolloutSurvives(t *testing.T) {
	path := t.TempDir() + "/state.db"
	m := open(t, quiet(path))
	must(
		t,
		m,
		registerModel("m", "1", digestA),
		registerModel("m", "2", digestB),
		report("g", "n1"),
		wantModel("g", "1"),
		cmdStart("g", "2"),
	)
	want(t, advance(t, m, take, "n1"), codeOK)
	before, hash := rolloutOf(t, m), hashOf(t, m)
	flush(t, m)
	closeMachine(t, m)
	m = open(t, quiet(path))
	defer closeMachine(t, m)
	if !proto.Equal(before, rolloutOf(t, m)) || hashOf(t, m) != hash || len(m.Rollouts()) != 1 {
		t.Errorf("%v", rolloutOf(t, m))
	}
}
