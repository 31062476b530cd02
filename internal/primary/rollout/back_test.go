// SPDX-License-Identifier: Apache-2.0

package rollout_test

import (
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// When nobody serves all get the previous version at once. One that is ready with the new one may
// take over first.
func TestNext_BackWhileNobodyServes(t *testing.T) {
	w := open(t, 3)
	w.start(&pb.RolloutPlan{})
	if r := w.run(); r.GetPhase() != done {
		t.Fatalf("%v", r)
	}
	w.vacate()
	w.servers["n1"].state, w.servers["n2"].state = stateDown, stateFailed
	w.steer(pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK)
	steps := func(after time.Duration) string {
		w.now, w.steps = w.now+after, nil
		more := true
		for more {
			_, more = w.step()
		}
		return strings.Join(w.steps, ", ")
	}
	if got := steps(time.Second); got != "" {
		t.Fatalf("while a primary may only have missed to answer: %s", got)
	}
	if got := steps(time.Second); got != "TAKE n1, TAKE n2" {
		t.Fatalf("while n3 may take over: %s", got)
	}
	if got := steps(13 * time.Second); got != "TAKE n3" {
		t.Fatalf("when n3 has not taken over: %s", got)
	}
	w.servers["n2"].state, w.servers["n2"].digest = stateReady, oldDigest
	if got := steps(time.Second); got != "PASS n2" {
		t.Fatalf("when the first has the previous version: %s", got)
	}
	w.grant("n2")
	w.servers["n1"].state, w.servers["n1"].digest = stateReady, oldDigest
	if r := w.run(); r.GetPhase() != rolledBack || w.servers["n3"].digest != oldDigest {
		t.Fatalf("%v", r)
	}
}

// A version with which nobody serves any more goes back by itself, also without a bake time. That
// all hosts were started anew does not speak against it.
func TestNext_NobodyServes(t *testing.T) {
	for _, hosts := range []bool{false, true} {
		w := open(t, 3)
		w.start(&pb.RolloutPlan{})
		for w.group().GetHolder() == "n1" {
			if _, more := w.step(); !more {
				w.pass()
			}
		}
		w.vacate()
		for _, s := range w.servers {
			s.state, s.loading, s.host = stateDown, "", hosts
		}
		if d, more := w.step(); more {
			t.Fatalf("at once: %v", d)
		}
		w.now += 15 * time.Second
		d := rollout.Next(w.view())
		if (d.Step == rollout.GoBack) == hosts || !hosts && d.Reason != "no primary is serving, and n2 is down" {
			t.Errorf("hosts started anew: %v, then %v", hosts, d)
		}
	}
}

// view is a group of three on its way, whose primary n1 has not got there.
func view(phase pb.RolloutPhase, n2, n3 election.Candidate, states ...pb.RolloutInstanceState) rollout.View {
	r := &pb.Rollout{
		Phase: phase, Target: ref(newDigest), Previous: ref(oldDigest), PhaseIndex: 1,
		Plan: &pb.RolloutPlan{StepMs: 60_000, WholeMs: 7_200_000},
	}
	has := newDigest
	if phase == running {
		has = oldDigest
	}
	n2.NodeID, n3.NodeID = "n2", "n3"
	for i, s := range states {
		if s != 0 {
			r.Instances = append(r.Instances, &pb.RolloutInstance{
				NodeId:  []string{"n2", "n3"}[i],
				Desired: rollout.Goal(r),
				State:   s,
			})
		}
	}
	return rollout.View{
		Rollout: r, Group: &pb.Group{Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "n1"},
		Instances: []election.Candidate{{NodeID: "n1", State: stateReady, ModelDigest: has}, n2, n3},
	}
}

// Nobody waits for a standby that sleeps, nor on the way back for one that does not get ready,
// while there is another.
func TestNext_GoesOnWithAnother(t *testing.T) {
	const (
		back    = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
		sleeps  = pb.InstanceState_INSTANCE_STATE_WARM
		loading = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING
		passed  = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
		refused = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED
	)
	is := func(state pb.InstanceState, digest string) election.Candidate {
		return election.Candidate{State: state, ModelDigest: digest}
	}
	for _, c := range []struct {
		name   string
		view   rollout.View
		inStep time.Duration
		want   string
	}{
		{
			name: "one that is done sleeps",
			view: view(running, is(sleeps, newDigest), is(stateReady, oldDigest), passed),
			want: "TAKE n3",
		},
		{
			name: "one that sleeps changes first",
			view: view(running, is(stateReady, oldDigest), is(sleeps, oldDigest)),
			want: "TAKE n3",
		},
		{
			name: "one that is awake takes over",
			view: view(running, is(sleeps, newDigest), is(stateReady, newDigest), passed, passed),
			want: "SWITCH n3",
		},
		{
			name: "all sleep",
			view: view(running, is(sleeps, newDigest), is(sleeps, newDigest), passed, passed),
			want: "SWITCH n2",
		},
		{
			name:   "one loads on the way back",
			view:   view(back, is(stateLoad, ""), is(stateReady, newDigest), loading),
			inStep: 59 * time.Second,
			want:   "UNSPECIFIED ",
		},
		{
			name:   "and loads",
			view:   view(back, is(stateLoad, ""), is(stateReady, newDigest), loading),
			inStep: time.Minute,
			want:   "TAKE n3",
		},
		{
			name: "one is gone on the way back",
			view: view(back, is(stateFailed, ""), is(stateReady, newDigest)),
			want: "TAKE n3",
		},
		{name: "and is needed", view: view(back, is(stateFailed, ""), is(stateLoad, ""), 0, loading), want: "TAKE n2"},
		{
			name:   "one could not",
			view:   view(back, is(stateLoad, ""), is(stateReady, newDigest), loading, refused),
			inStep: 59 * time.Second,
			want:   "UNSPECIFIED ",
		},
		{
			name:   "and the other loads",
			view:   view(back, is(stateLoad, ""), is(stateReady, newDigest), loading, refused),
			inStep: time.Minute,
			want:   "TAKE n3",
		},
	} {
		c.view.InStep = c.inStep
		d := rollout.Next(c.view)
		if got := d.Step.String()[len("ROLLOUT_STEP_"):] + " " + d.Node; got != c.want {
			t.Errorf("%s: %s, want %s: %s", c.name, got, c.want, d.Reason)
		}
	}
}

// A switchover back that has failed takes the group from its clients each time: another standby is
// tried first, and the same one ever less often.
func TestNext_SwitchoverBackFails(t *testing.T) {
	old := election.Candidate{State: stateReady, ModelDigest: oldDigest}
	for _, c := range []struct {
		tried            []string
		last             string
		inPhase, inEpoch time.Duration
		want             string
	}{
		{nil, "", time.Second, 0, "n2"},
		{nil, "n2", time.Second, 0, "n2"},
		{[]string{"n2"}, "n2", time.Second, 0, "n3"},
		{[]string{"n2", "n3"}, "n3", 10 * time.Second, 4 * time.Second, ""},
		{[]string{"n2", "n3"}, "n3", 10 * time.Second, 5 * time.Second, "n2"},
		{[]string{"n2", "n3"}, "n2", 10 * time.Second, 5 * time.Second, "n3"},
		{[]string{"n2", "n3"}, "n3", time.Hour, 14 * time.Minute, ""},
		{[]string{"n2", "n3"}, "n3", time.Hour, 15 * time.Minute, "n2"},
	} {
		v := view(pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, old, old)
		v.Tried, v.Last, v.InPhase, v.InEpoch = c.tried, c.last, c.inPhase, c.inEpoch
		if d := rollout.Next(v); d.Node != c.want || (d.Step == rollout.Switch) != (c.want != "") {
			t.Errorf("%q could not take over, the last %v ago, %v after the beginning: %v",
				c.tried, c.inEpoch, c.inPhase, d)
		}
	}
}

// So it is with a standby that cannot get the previous model: it is down while it is told. While
// nobody serves that is no loss.
func TestNext_LoadBackFails(t *testing.T) {
	const refused = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED
	for _, c := range []struct {
		unserved bool
		state    pb.InstanceState // of the standbys
		last     string
		inStep   time.Duration
		want     string
	}{
		{false, stateReady, "n3", 14 * time.Minute, ""},
		{false, stateReady, "n3", 15 * time.Minute, "n2"},
		{false, stateReady, "n2", 15 * time.Minute, "n3"},
		{false, stateFailed, "n2", 14 * time.Minute, ""},
		{false, stateFailed, "n2", 15 * time.Minute, "n3"},
		{true, stateReady, "n3", 4 * time.Second, ""},
		{true, stateReady, "n3", 5 * time.Second, "n2"},
		{true, stateReady, "n2", 5 * time.Second, "n3"},
	} {
		newer := election.Candidate{State: c.state, ModelDigest: newDigest}
		v := view(pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK, newer, newer, refused, refused)
		v.InPhase, v.InStep, v.Last = time.Hour, c.inStep, c.last
		if c.unserved {
			v.Group, v.Unserved = &pb.Group{}, time.Hour
			v.Instances[0].ModelDigest = oldDigest // and it is the next primary
		}
		if d := rollout.Next(v); d.Node != c.want || (d.Step == rollout.Take) != (c.want != "") {
			t.Errorf("%+v: %v", c, d)
		}
	}
}

// Who could not serve before the way back began may have had the other model.
func TestTried(t *testing.T) {
	const served, refused = pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING, pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
	history := func(string, int) []*pb.Transition {
		return []*pb.Transition{
			{To: "n1", Epoch: 9, Outcome: served},
			{To: "n2", Epoch: 8, Outcome: refused},
			{To: "n3", Epoch: 6, Outcome: refused},
		}
	}
	for phase, want := range map[pb.RolloutPhase]string{pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK: "n2", running: ""} {
		if got := strings.Join(rollout.Tried(&pb.Rollout{PhaseIndex: 7, Phase: phase}, history), " "); got != want {
			t.Errorf("%v: %q", phase, got)
		}
	}
}
