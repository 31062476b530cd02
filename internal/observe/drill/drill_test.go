// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestIsolation_EndsAtItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var i Isolation
		began := time.Now()
		heal := i.begin(time.Minute)
		if err := i.Check(context.WithValue(t.Context(), exemptKey{}, true)); err != nil {
			t.Errorf("an exempt call: %v", err)
		}
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := i.Before(short, "", "", ""); err == nil || time.Since(began) != time.Second {
			t.Errorf("a request with a deadline: %v after %v", err, time.Since(began))
		}
		err := i.After(t.Context(), "", "", "", nil)
		if !errors.Is(err, errIsolated) || time.Since(began) != time.Minute {
			t.Errorf("a response: %v after %v", err, time.Since(began))
		}
		if err := i.Check(t.Context()); err != nil {
			t.Errorf("after the limit: %v", err)
		}
		heal()
	})
}

func TestRefusal(t *testing.T) {
	const (
		switchover = pb.DrillFault_DRILL_FAULT_SWITCHOVER
		kill       = pb.DrillFault_DRILL_FAULT_KILL_SERVER
		isolate    = pb.DrillFault_DRILL_FAULT_ISOLATE_NODE
	)
	type status = pb.StatusResponse
	for _, c := range []struct {
		fault   pb.DrillFault
		change  func(*status)
		rollout pb.RolloutPhase
		want    string
	}{
		{fault: isolate},
		{fault: kill, want: "did not start its model server"},
		{fault: switchover, change: func(s *status) { s.Quorum.Reachable = 2 }},
		{fault: isolate, change: func(s *status) { s.Quorum.CanLose = 0 }}, // a drill takes one node, not its host
		{fault: isolate, change: func(s *status) { s.Quorum.Reachable = 2 }, want: "the quorum cannot lose a node"},
		{fault: switchover, change: func(s *status) { s.Groups[1].Holder = "n1" }},
		{
			fault:  isolate,
			change: func(s *status) { s.Groups[1].Holder = "n1" },
			want:   "also the primary of group other",
		},
		{fault: isolate, change: func(s *status) { s.Groups[0].Paused = true }, want: "paused or held"},
		{fault: isolate, change: func(s *status) { s.Groups[0].Held = true }, want: "paused or held"},
		{
			fault:  isolate,
			change: func(s *status) { s.Drains = []*pb.Drain{{Group: "g"}} },
			want:   "a switchover is in progress",
		},
		{
			fault:  isolate,
			change: func(s *status) { s.Standbys[0].Eligible = 0 },
			want:   "no standby is eligible to take over; n3: down",
		},
		{
			fault:  isolate,
			change: func(s *status) { s.Instances[0].Tags = &pb.InstanceTags{NoFailover: true} },
			want:   "would not be an eligible standby",
		},
		{fault: isolate, rollout: pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, want: "a rollout is in progress"},
	} {
		st := &status{
			Groups: []*pb.Group{
				{Name: "g", Holder: "n1", Phase: pb.GroupPhase_GROUP_PHASE_SERVING},
				{Name: "other", Holder: "n2"},
			},
			Instances: []*pb.Instance{{Group: "g", NodeId: "n1", State: pb.InstanceState_INSTANCE_STATE_READY}},
			Standbys: []*pb.Standbys{
				{Group: "g", Eligible: 1, Ineligible: []*pb.IneligibleStandby{{NodeId: "n3", Reason: "down"}}},
			},
			Quorum: &pb.Quorum{Voters: 3, Reachable: 3, CanLose: 1},
		}
		if c.change != nil {
			c.change(st)
		}
		got := refusal(st, st.GetGroups()[0], &pb.Rollout{Phase: c.rollout}, c.fault, false)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%v: got %q, want %q", c.fault, got, c.want)
		}
	}
}

// A failure text that the state machine refused would leave the drill running forever.
func TestLogText(t *testing.T) {
	got := logText("a\nb\xff" + strings.Repeat("€", 200))
	if !strings.HasPrefix(got, "a b€") || len(got) > hastate.MaxTextBytes || !utf8.ValidString(got) {
		t.Errorf("got %q", got)
	}
}
