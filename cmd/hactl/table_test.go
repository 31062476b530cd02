// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// long is a night's worth of text.
var long = &pb.StatusResponse{
	Header:       &pb.ReplyHeader{ClusterId: "93b8fdcd4cb13864", NodeId: "inference-eu-west-1a-01", Term: 1234},
	LeaderId:     "inference-eu-west-1a-02",
	Version:      "v1.12.3",
	CommitIndex:  123456789,
	AppliedIndex: 123456789,
	Profile:      "lan",
	RaftState:    "Follower",
	ProblemDetails: []*pb.Problem{{
		Text: "group chat: the instance of inference-eu-west-1a-03 is not ready (down, GET /health: 10.0.0.3:8000: " +
			"nothing listens there: is the server running?): look at it",
	}},
	Members: []*pb.Member{
		{NodeId: "inference-eu-west-1a-01", Address: "inference-eu-west-1a-01.example.net:7001", Version: "v1.12.3"},
	},
	Instances: []*pb.Instance{
		{
			NodeId:  "n1",
			Group:   "chat",
			Address: "10.0.0.1:8000",
			Model:   &pb.ModelRef{Digest: oldDigest},
			Engine:  "vllm 0.9.2",
		},
		{
			NodeId:  "inference-eu-west-1a-03",
			Group:   "chat",
			Address: "inference-eu-west-1a-03.example.net:8000",
			Engine:  "vllm 0.9.2",
			Model:   &pb.ModelRef{Name: "meta-llama/Llama-3.3-70B-Instruct", Version: "2026-11-02-fp8"},
			Tags:    &pb.InstanceTags{Priority: 5, Zone: "eu-west-1a"},
			Reason: "GET /health: 10.0.0.3:8000: nothing listens there: is the server running, and is this its port? " +
				strings.Repeat("x", 150) + " the point",
		},
	},
}

var night = []*pb.Transition{
	{
		Number:        12,
		Kind:          pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
		Outcome:       pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED,
		From:          "n1",
		To:            "n2",
		Epoch:         123456,
		GrantedUnixMs: 1,
		Reason:        "operator: rollout to llama:v8",
		Detail: "promotion failed: " + strings.Repeat("it says that it is ready, and a canary failed; ", 6) +
			"out of memory",
	},
	{Number: 11, Kind: pb.TransitionKind_TRANSITION_KIND_INITIAL, To: "n1", Epoch: 7},
}

var moved = &pb.GetRolloutResponse{
	Rollout: &pb.Rollout{
		Group:         "default",
		Phase:         pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK,
		Target:        &pb.ModelRef{Name: "llama", Version: "v8"},
		Previous:      &pb.ModelRef{Name: "llama", Version: "v7"},
		Plan:          &pb.RolloutPlan{Strategy: pb.RolloutStrategy_ROLLOUT_STRATEGY_BLUE_GREEN},
		StartedUnixMs: 1,
		EndedUnixMs:   2,
		Reason:        "n2: " + strings.Repeat("no memory ", 20),
	},
	Instances: []*pb.InstanceModel{
		{
			NodeId:  "n1",
			Desired: &pb.ModelRef{Name: "llama", Version: "v7", Digest: oldDigest},
			Reason:  strings.Repeat("it waits ", 30),
		},
	},
}

// What an operator reads fits the terminal. Of a reason nothing is lost, whatever it takes;
// elsewhere than on a terminal, and if everything is wanted, nothing is shortened, and a record is
// a line.
func TestTable_FitsTheTerminal(t *testing.T) {
	for name, people := range map[string]func(table){
		"status":  func(t table) { statusTable(t, long) },
		"history": func(t table) { transitionsTable(t, night) },
		"rollout": func(t table) { rolloutStatus(t, moved) },
	} {
		outputs := map[int]string{}
		for _, width := range []int{0, 80, 100, 120, 400} {
			var out bytes.Buffer
			if err := (&app{out: &out, columns: width, format: formatTable}).printTable(people); err != nil {
				t.Fatal(err)
			}
			outputs[width] = out.String()
			for line := range strings.Lines(out.String()) {
				line = strings.TrimSuffix(line, "\n")
				n := utf8.RuneCountInString(line)
				if width > 0 && n > width && strings.Contains(strings.TrimSpace(line), " ") {
					t.Errorf("%s: %d columns on a terminal of %d: %s", name, n, width, line)
				}
			}
		}
		whole := strings.Join(strings.Fields(outputs[80]), " ")
		for _, reason := range []string{
			long.GetProblemDetails()[0].GetText(), long.GetInstances()[1].GetReason(), night[0].GetDetail(),
			moved.GetRollout().GetReason(), moved.GetInstances()[0].GetReason(),
		} {
			reason = strings.TrimSpace(reason)
			if strings.Contains(outputs[0], reason) && !strings.Contains(whole, reason) {
				t.Errorf("%s: a part of %q is lost:\n%s", name, reason, outputs[80])
			}
		}
		var wide bytes.Buffer
		if err := (&app{out: &wide, columns: 80, format: formatWide}).printTable(people); err != nil {
			t.Fatal(err)
		}
		for what, text := range map[string]string{"piped": outputs[0], "wide": wide.String()} {
			if strings.Contains(text, "…") || strings.Count(text, "\n") != strings.Count(outputs[0], "\n") {
				t.Errorf("%s, %s: something is shortened or wrapped:\n%s", name, what, text)
			}
		}
	}
}

// Without room names lose their middle, and digests all but what tells them apart.
func TestTable_Shortens(t *testing.T) {
	var out bytes.Buffer
	_ = (&app{out: &out, columns: 60, format: formatTable}).printTable(func(t table) {
		t.head("MODEL", "DIGEST")
		t.row("meta-llama/Llama-3.3-70B-Instruct:2026-11-02-fp8", oldDigest)
	})
	want := fmt.Sprintf("%-40sDIGEST\nmeta-llama/Llama-3.…uct:2026-11-02-fp8  sha256:000000000000…\n", "MODEL")
	if out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
	out.Reset()
	_ = (&app{out: &out, columns: 60, format: formatTable}).printTable(func(t table) {
		t.row("MODEL", "llama:v7")
		t.row("TRAP", strings.Repeat("word ", 12)+"end")
	})
	if want := "MODEL  llama:v7\nTRAP   " + strings.TrimSpace(strings.Repeat("word ", 10)) +
		"\n       word word end\n"; out.String() != want {
		t.Errorf("got\n%swant\n%s", out.String(), want)
	}
}

// A promotion that has failed is said to have failed once.
func TestDetail(t *testing.T) {
	for stored, want := range map[string]string{
		"promotion failed: promotion failed: out of memory": "promotion failed: out of memory",
		"promotion failed: out of memory":                   "promotion failed: out of memory",
		"lost before it served":                             "lost before it served",
	} {
		if got := detail(&pb.Transition{Detail: stored}); got != want {
			t.Errorf("%q is shown as %q", stored, got)
		}
	}
}

func TestProgressLine_InstanceWithoutModel(t *testing.T) {
	line := describe.RolloutProgress(&pb.GetRolloutResponse{
		Rollout: &pb.Rollout{Target: &pb.ModelRef{Name: "llama", Version: "v8", Digest: oldDigest}},
		Instances: []*pb.InstanceModel{
			{
				NodeId: "n1",
				Step:   pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING,
				State:  pb.InstanceState_INSTANCE_STATE_DOWN,
			},
		},
	})
	if !strings.HasSuffix(line, ": n1 loading (down)") {
		t.Errorf("%q", line)
	}
}
