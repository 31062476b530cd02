// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A switchover that was cancelled is shown between the grant of its epoch and the next one.
func TestHistory_Cancelled(t *testing.T) {
	resp := &pb.HistoryResponse{
		Transitions: []*pb.Transition{
			{Number: 3, Epoch: 30},
			{Number: 2, Epoch: 20, Outcome: pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING},
			{Number: 1, Epoch: 10},
		},
		Cancelled: []*pb.Transition{{
			Epoch:       20,
			From:        "n1",
			To:          "n2",
			Kind:        pb.TransitionKind_TRANSITION_KIND_SWITCHOVER,
			Outcome:     pb.TransitionOutcome_TRANSITION_OUTCOME_CANCELLED,
			EndedUnixMs: 1_700_000_000_000,
			GrantMs:     42_000,
			Reason:      "operator: kernel",
			Detail:      "an operator canceled the switchover",
		}},
	}
	var out bytes.Buffer
	a := &app{out: &out, format: formatTable}
	if err := a.printTable(func(t table) { transitionsTable(t, describe.History(resp, 20)) }); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(out.String(), "\n")
	want := "- 2023-11-14T22:13:20.000Z switchover cancelled n1 n2 20 42s operator: kernel; " +
		"an operator canceled the switchover"
	got := strings.Join(strings.Fields(lines[2]), " ")
	if got != want || !strings.HasPrefix(lines[1], "3 ") || !strings.HasPrefix(lines[3], "2 ") {
		t.Errorf("%s", out.String())
	}
	if got := describe.History(resp, 3); len(got) != 3 || got[1].GetNumber() != 0 {
		t.Errorf("at most 3: %v", got)
	}
}

func TestHistory_OutagesWithoutAGrant(t *testing.T) {
	resp := &pb.HistoryResponse{
		Transitions: []*pb.Transition{
			{Number: 2, Epoch: 20, GrantedUnixMs: 9000},
			{Number: 1, Epoch: 10, GrantedUnixMs: 1000},
		},
		OtherOutages: []*pb.Outage{
			{StartUnixMs: 8000, DownMs: 5000, Cause: pb.OutageCause_OUTAGE_CAUSE_NODE_LOST, Ongoing: true},
			{StartUnixMs: 2000, DownMs: 3000, Cause: pb.OutageCause_OUTAGE_CAUSE_NO_QUORUM},
		},
	}
	var out bytes.Buffer
	a := &app{out: &out, format: formatTable}
	if err := a.printTable(func(t table) { historyTable(t, describe.Events(resp, 20)) }); err != nil {
		t.Fatal(err)
	}
	for i, want := range []string{
		"# ", "- 1970-01-01T00:00:08.000Z outage ongoing - - - 5s no primary is serving [node_lost]", "2 ",
		"- 1970-01-01T00:00:02.000Z outage ended - - - 3s ended without a new grant [no_quorum]", "1 ",
	} {
		got := strings.Join(strings.Fields(strings.Split(out.String(), "\n")[i]), " ")
		if !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
