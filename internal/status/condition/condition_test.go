// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	ready   = pb.InstanceState_INSTANCE_STATE_READY
	warm    = pb.InstanceState_INSTANCE_STATE_WARM
	loading = pb.InstanceState_INSTANCE_STATE_LOADING
	down    = pb.InstanceState_INSTANCE_STATE_DOWN
)

// released has reasons as release 0.6.0 writes them.
var released = []struct {
	state  pb.InstanceState
	reason string
	code   Code
}{
	{ready, "a canary failed: 500", None},
	{ready, "stalled: its requests get no output", Stalled},
	{ready, "wrong answers: they are empty", WrongAnswers},
	{ready, "wrong answers: they are empty, also after a restart", StillWrong},
	{ready, "it cannot be fenced: demote failed and is retried", Unfenced},
	{ready, "no model is in memory; the server loads one on demand", OnDemand},
	{ready, "the model server must be restarted with m:v2", NeedsRestart},
	{warm, "sleeping standby: the model server wakes on promotion", Asleep},
	{warm, "cold standby: the model server starts on promotion", Cold},
	{loading, "restarting: its first request has not finished, and gets 10m0s to compile kernels", WarmingUp},
	{down, "restarting for 2 min: connection refused", Restarting},
}

func TestOf_TranslatesOnlyRecordsWithoutCode(t *testing.T) {
	for _, c := range released {
		record := &pb.Instance{State: c.state, Reason: c.reason}
		if got := Of(record); got != c.code {
			t.Errorf("%q is translated to %q, want %q", c.reason, got, c.code)
		}
		record.Code = None.Field()
		if got := Of(record); got != None {
			t.Errorf("%q has overruled the code with %q", c.reason, got)
		}
	}
}

func TestForOlderNodes_SurvivesRewording(t *testing.T) {
	for _, c := range released {
		if got := ForOlderNodes(c.code, c.state, c.reason); got != c.reason {
			t.Errorf("%q has become %q", c.reason, got)
		}
		reason := ForOlderNodes(c.code, c.state, "other words")
		if got := FromText(c.state, reason); got != c.code {
			t.Errorf("an older node reads %q in %q, want %q", got, reason, c.code)
		}
	}
}

func TestSpareState(t *testing.T) {
	record := &pb.Instance{Reason: "spare GPU 0,1: standing by: its last start took 2s"}
	if got := SpareState(record); got != "standing by" {
		t.Errorf("without a code: %q", got)
	}
	record.Code = None.Field()
	record.SpareState = "serving"
	if got := SpareState(record); got != "serving" {
		t.Errorf("with a code: %q", got)
	}
}
