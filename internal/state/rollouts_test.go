// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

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

func retire(version string) *pb.Command {
	return &pb.Command{Op: &pb.Command_RetireModel{RetireModel: &pb.RetireModel{Name: "m", Version: version}}}
}

func refuse(number uint64, node, digest string) *pb.Command {
	return &pb.Command{
		Op: &pb.Command_RefuseModel{
			RefuseModel: &pb.RefuseModel{Group: "g", Number: number, NodeId: node, Digest: digest, Reason: "no memory"},
		},
	}
}

// rolloutMachine has a group with two instances that wants version 1; 2 is there too.
func rolloutMachine(t *testing.T) *fsm.Machine {
	t.Helper()
	m := newMachine(t)
	must(t, m, registerModel("m", "1", digestA), registerModel("m", "2", digestB), report("g", "n1"), report("g", "n2"))
	return m
}

func TestStartRollout(t *testing.T) {
	m := rolloutMachine(t)
	if r := want(
		t,
		apply(t, m, cmdStart("g", "2")),
		codePrecondition,
	); !strings.Contains(r.GetMessage(), "hactl group set") {
		t.Errorf("a group of which nobody knows its model: %v", r)
	}
	must(t, m, wantModel("g", "1"))
	want(t, apply(t, m, cmdStart("none", "2")), codeNotFound)
	want(t, apply(t, m, cmdStart("g", "3")), codeNotFound)
	want(t, apply(t, m, cmdStart("g", "1")), codePrecondition)
	other := cmdStart("g", "2")
	other.GetStartRollout().Target.Digest = digestA
	want(t, apply(t, m, other), codeInvalid)
	hash := hashOf(t, m)

	must(t, m, cmdStart("g", "2"))
	if hashOf(t, m) == hash {
		t.Error("a rollout is not in the hash")
	}
	r := rolloutOf(t, m)
	if r.GetPrevious().GetDigest() != digestA ||
		r.GetTarget().GetDigest() != digestB ||
		r.GetPhase() != rolloutRunning ||
		r.GetPlan().GetMaxUnavailable() != 1 ||
		r.GetPlan().GetStepMs() == 0 ||
		r.GetPlan().GetWholeMs() == 0 ||
		r.GetPhaseIndex() != r.GetNumber() {
		t.Errorf("%v", r)
	}
	again := want(t, apply(t, m, cmdStart("g", "2")), codePrecondition)
	if !strings.Contains(again.GetMessage(), "under way") {
		t.Errorf("%v", again)
	}
	want(t, apply(t, m, wantModel("g", "2")), codePrecondition) // not beside the rollout
	must(t, m, configure("g", &pb.GroupPolicy{TtlMs: 600}))
}

// What the primary says it has is what the group gets back, whatever it should have.
func TestStartRollout_PreviousIsWhatServes(t *testing.T) {
	m := rolloutMachine(t)
	in := report("g", "n1")
	in.GetReportInstance().GetInstance().Model = &pb.ModelRef{Name: "m", Version: "1", Digest: digestA}
	must(t, m, in, wantModel("g", "2"), cmdGrant(&pb.Grant{Group: "g", Holder: "n1"}))
	must(t, m, cmdStart("g", "2"))
	r := rolloutOf(t, m)
	if r.GetPrevious().GetDigest() != digestA || groupOf(t, m, "g").GetDesiredModel().GetDigest() != digestA {
		t.Errorf("%v", r)
	}
}

func TestAdvanceRollout(t *testing.T) {
	m := rolloutMachine(t)
	must(t, m, wantModel("g", "1"), cmdStart("g", "2"))
	late := rolloutOf(t, m).GetRevision()
	want(t, advance(t, m, take, "n9"), codeNotFound)
	want(t, advance(t, m, pass, "n2"), codePrecondition)
	want(t, advance(t, m, take, "n2"), codeOK)
	want(
		t,
		apply(t, m, &pb.Command{
			Op: &pb.Command_AdvanceRollout{AdvanceRollout: &pb.AdvanceRollout{Group: "g", IfRevision: late, Step: end}},
		}),
		codeConflict,
	)
	want(t, advance(t, m, pass, "n2"), codeOK)
	want(t, advance(t, m, giveUp, ""), codePrecondition)
	want(t, advance(t, m, 0, ""), codeInvalid)
	if got := groupOf(t, m, "g").GetDesiredModel().GetDigest(); got != digestA {
		t.Errorf("the group wants %s before the switchover", got)
	}
	want(t, advance(t, m, toSwitch, ""), codeOK)
	if got := groupOf(t, m, "g").GetDesiredModel().GetDigest(); got != digestB {
		t.Errorf("the group wants %s for the switchover", got)
	}
	want(t, advance(t, m, end, ""), codeOK)
	if r := rolloutOf(t, m); r.GetPhase() != rolloutDone || r.GetEndedUnixMs() == 0 {
		t.Errorf("%v", r)
	}
	want(t, advance(t, m, take, "n1"), codePrecondition)

	// Taken back when all is done, and given up.
	want(t, apply(t, m, cmdSteer("g", abort)), codePrecondition)
	must(t, m, cmdSteer("g", rollBack))
	r := rolloutOf(t, m)
	if r.GetPhase() != rolloutRollingBack || r.GetReason() != "operator: because" || r.GetEndedUnixMs() != 0 {
		t.Errorf("%v", r)
	}
	want(t, advance(t, m, back, ""), codePrecondition)
	want(t, advance(t, m, giveUp, ""), codeOK)
	if r := rolloutOf(t, m); r.GetPhase() != rolloutFailed ||
		r.GetReason() != "why" ||
		groupOf(t, m, "g").GetDesiredModel().GetDigest() != digestA {
		t.Errorf("%v", r)
	}
	want(t, apply(t, m, cmdSteer("g", rollBack)), codePrecondition)
	must(t, m, cmdStart("g", "2")) // the next one may begin
}

func TestRollBack_NotOverAnotherModel(t *testing.T) {
	m := rolloutMachine(t)
	must(t, m, wantModel("g", "1"), cmdStart("g", "2"))
	want(t, advance(t, m, end, ""), codeOK)
	must(t, m, wantModel("g", "1"))
	want(t, apply(t, m, cmdSteer("g", rollBack)), codePrecondition)
}

// TestSteerRollout_EachPhase: every order in every phase is carried out or clearly refused.
func TestSteerRollout_EachPhase(t *testing.T) {
	const no = codePrecondition
	orders := []pb.RolloutOrder{halt, goOn, abort, rollBack}
	for _, c := range []struct {
		name  string
		steps []pb.RolloutStep
		want  [4]pb.ResultCode
	}{
		{"running", nil, [4]pb.ResultCode{codeOK, codeOK, codeOK, codeOK}},
		{"an instance loads", []pb.RolloutStep{take}, [4]pb.ResultCode{codeOK, codeOK, codeOK, codeOK}},
		{
			"before the switchover",
			[]pb.RolloutStep{take, pass, toSwitch},
			[4]pb.ResultCode{codeOK, codeOK, codeOK, codeOK},
		},
		{"rolling back", []pb.RolloutStep{take, back}, [4]pb.ResultCode{codeOK, codeOK, codeOK, no}}, // abort ends that
		{"done", []pb.RolloutStep{end}, [4]pb.ResultCode{no, no, no, codeOK}},
		{"rolled back", []pb.RolloutStep{back, end}, [4]pb.ResultCode{no, no, no, no}},
		{"failed", []pb.RolloutStep{back, giveUp}, [4]pb.ResultCode{no, no, no, no}},
	} {
		for i, o := range orders {
			m := rolloutMachine(t)
			must(t, m, wantModel("g", "1"), cmdStart("g", "2"))
			for _, s := range c.steps {
				want(t, advance(t, m, s, "n2"), codeOK)
			}
			before := rolloutOf(t, m)
			got := apply(t, m, cmdSteer("g", o))
			if got.GetCode() != c.want[i] || got.GetCode() != codeOK && got.GetMessage() == "" {
				t.Errorf("%s, %v: %v", c.name, o, got)
			}
			if c.want[i] != codeOK && !proto.Equal(before, rolloutOf(t, m)) {
				t.Errorf("%s, %v was refused and changed something", c.name, o)
			}
		}
	}
	m := rolloutMachine(t)
	want(t, apply(t, m, cmdSteer("g", abort)), codeNotFound)
}

func TestPausedRollout(t *testing.T) {
	m := rolloutMachine(t)
	must(t, m, wantModel("g", "1"), cmdStart("g", "2"), cmdSteer("g", halt))
	want(t, advance(t, m, take, "n2"), codePrecondition)
	must(t, m, cmdSteer("g", goOn))
	applied, _ := m.Applied()
	if r := rolloutOf(t, m); r.GetPaused() || r.GetPhaseIndex() != applied || r.GetStepIndex() != applied {
		t.Errorf("the times do not begin anew: %v", r)
	}
}

// Why a rollout is paused is in its record for as long as it is, and beside why it goes back.
func TestPausedRollout_Why(t *testing.T) {
	m := rolloutMachine(t)
	must(t, m, wantModel("g", "1"), cmdStart("g", "2"))
	for _, step := range []struct {
		cmd       *pb.Command
		why, back string
	}{
		{cmdSteer("g", halt), "", ""}, // as older programs have it in their logs: they kept nothing
		{pauseFor("the disk is full"), "the disk is full", ""},
		{pauseFor(""), "the disk is full", ""},
		{pauseFor("wait for Ann"), "wait for Ann", ""},
		{cmdSteer("g", goOn), "", ""},
		{pauseFor("again"), "again", ""},
		{cmdSteer("g", abort), "", "operator: because"},
		{pauseFor("once more"), "once more", "operator: because"},
		{cmdSteer("g", abort), "", "operator: because"},
	} {
		must(t, m, step.cmd)
		if r := rolloutOf(t, m); r.GetPauseReason() != step.why || r.GetReason() != step.back {
			t.Errorf("after %v it is paused since %q, and goes back since %q",
				step.cmd, r.GetPauseReason(), r.GetReason())
		}
	}
	want(t, apply(t, m, pauseFor(strings.Repeat("x", 2000))), codeLimit)
}

// Only news of what the rollout waits for counts.
func TestRefuseModel(t *testing.T) {
	m := rolloutMachine(t)
	want(t, apply(t, m, refuse(1, "n2", digestB)), codePrecondition)
	must(t, m, wantModel("g", "1"), cmdStart("g", "2"))
	number := rolloutOf(t, m).GetNumber()
	want(t, apply(t, m, refuse(number, "n2", digestB)), codePrecondition)
	want(t, advance(t, m, take, "n2"), codeOK)
	want(t, apply(t, m, refuse(number-1, "n2", digestB)), codePrecondition)
	want(t, apply(t, m, refuse(number, "n2", digestA)), codePrecondition)
	want(t, apply(t, m, refuse(number, "n1", digestB)), codePrecondition)
	must(t, m, refuse(number, "n2", digestB))
	i := rolloutOf(t, m).GetInstances()[0]
	if i.GetState() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED || i.GetReason() != "no memory" {
		t.Errorf("%v", i)
	}
	want(t, apply(t, m, refuse(number, "n2", digestB)), codePrecondition)
}

func TestRetireModel(t *testing.T) {
	m := rolloutMachine(t)
	want(t, apply(t, m, retire("9")), codeNotFound)
	must(t, m, wantModel("g", "1"), retire("2"), retire("2"))
	want(t, apply(t, m, setAlias("m", "champion", "2", "")), codePrecondition)
	want(t, apply(t, m, wantModel("g", "2")), codePrecondition)
	want(t, apply(t, m, cmdStart("g", "2")), codePrecondition)
	if v, found := m.Model("m", "2"); !found || v.GetRetiredUnixMs() == 0 {
		t.Errorf("%v", v)
	}
	must(t, m, registerModel("m", "2", digestB), setAlias("m", "champion", "2", ""), cmdStart("g", "2"))
}
