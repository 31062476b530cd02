// SPDX-License-Identifier: Apache-2.0

package rollout_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func open(t *testing.T, n int) *world {
	t.Helper()
	w := newWorld(t, filepath.Join(t.TempDir(), "state.db"), n)
	t.Cleanup(func() {
		if err := w.m.Close(); err != nil {
			t.Error(err)
		}
	})
	return w
}

// run goes on until the rollout has ended; every load ends a second later.
func (w *world) run() *pb.Rollout {
	w.t.Helper()
	for range 1000 {
		if _, more := w.step(); more {
			continue
		}
		if !rollout.Active(w.rollout()) {
			return w.rollout()
		}
		w.pass()
	}
	w.t.Fatalf("it does not end: %v after %v", w.rollout(), w.steps)
	return nil
}

// pass lets a second pass, in which every load ends.
func (w *world) pass() {
	w.t.Helper()
	w.now += time.Second
	for _, id := range w.nodes {
		w.loaded(id)
	}
}

func TestNext_Order(t *testing.T) {
	for _, c := range []struct {
		name     string
		plan     *pb.RolloutPlan
		broken   string
		down     string
		want     string
		end      pb.RolloutPhase
		primary  string
		duration time.Duration
	}{
		{
			name: "rolling", plan: &pb.RolloutPlan{}, end: done, primary: "n2", duration: 3 * time.Second,
			want: "TAKE n2, PASS n2, TAKE n3, PASS n3, SWITCH n2, TAKE n1, PASS n1, END ",
		},
		{
			name:     "blue-green",
			plan:     &pb.RolloutPlan{Strategy: blueGreen},
			end:      done,
			primary:  "n2",
			duration: 2 * time.Second,
			want:     "TAKE n2, TAKE n3, PASS n2, PASS n3, SWITCH n2, TAKE n1, PASS n1, END ",
		},
		{
			name:     "rolling with bake time",
			plan:     &pb.RolloutPlan{BakeMs: 60_000},
			end:      done,
			primary:  "n2",
			duration: 4*time.Minute + 3*time.Second,
			want:     "TAKE n2, PASS n2, TAKE n3, PASS n3, SWITCH n2, TAKE n1, PASS n1, END ",
		},
		{
			name:     "blue-green bakes when the primary has moved",
			plan:     &pb.RolloutPlan{Strategy: blueGreen, BakeMs: 60_000},
			end:      done,
			primary:  "n2",
			duration: 2*time.Minute + 2*time.Second,
			want:     "TAKE n2, TAKE n3, PASS n2, PASS n3, SWITCH n2, TAKE n1, PASS n1, END ",
		},
		{
			name:     "the canary fails on the second instance",
			plan:     &pb.RolloutPlan{},
			broken:   "n3",
			end:      rolledBack,
			primary:  "n1",
			duration: 3 * time.Second,
			want:     "TAKE n2, PASS n2, TAKE n3, GO_BACK , TAKE n2, PASS n2, END ",
		},
		{
			name:     "the canary fails on the former primary",
			plan:     &pb.RolloutPlan{},
			broken:   "n1",
			end:      rolledBack,
			primary:  "n1",
			duration: 5 * time.Second,
			want: "TAKE n2, PASS n2, TAKE n3, PASS n3, SWITCH n2, TAKE n1, GO_BACK , SWITCH n1, TAKE n2, " +
				"PASS n2, TAKE n3, PASS n3, END ",
		},
		{
			name:     "a standby that is down keeps the other",
			plan:     &pb.RolloutPlan{StepMs: 60_000},
			down:     "n3",
			end:      rolledBack,
			primary:  "n1",
			duration: 61 * time.Second,
			want:     "GO_BACK , END ",
		},
		{
			name:     "a standby that is down is left out",
			plan:     &pb.RolloutPlan{MaxUnavailable: 2},
			down:     "n3",
			end:      done,
			primary:  "n2",
			duration: 2 * time.Second,
			want:     "TAKE n2, PASS n2, SWITCH n2, TAKE n1, PASS n1, END ",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := open(t, 3)
			if c.broken != "" {
				w.servers[c.broken].broken[newDigest] = true
			}
			if c.down != "" {
				w.servers[c.down].state = stateDown
			}
			w.start(c.plan)
			r := w.run()
			got := strings.Join(w.steps, ", ")
			if got != c.want || r.GetPhase() != c.end || w.group().GetHolder() != c.primary || w.now != c.duration {
				t.Errorf("%s\nwant %s\n%v of %s after %v: %s",
					got, c.want, r.GetPhase(), w.group().GetHolder(), w.now, r.GetReason())
			}
			if c.broken != "" && r.GetReason() != c.broken+": the canary failed" {
				t.Errorf("the reason is %q", r.GetReason())
			}
			if got := w.group().GetDesiredModel().GetDigest(); got != rollout.Goal(r).GetDigest() {
				t.Errorf("the group wants %s", got)
			}
		})
	}
}

func TestNext_TooManyErrors(t *testing.T) {
	w := open(t, 2)
	w.start(&pb.RolloutPlan{MaxErrorPermille: 10, BakeMs: 60_000})
	w.traffic = rollout.Traffic{Requests: 1000, Failed: 11} // of the old version: nobody's fault
	for w.group().GetHolder() == "n1" {
		if _, more := w.step(); !more {
			w.now += time.Second
			w.loaded("n2")
		}
	}
	w.traffic = rollout.Traffic{Requests: 1, Failed: 1}
	if d, more := w.step(); more {
		t.Fatalf("one of few requests leads to %v", d)
	}
	w.traffic = rollout.Traffic{Requests: 1000, Failed: 10}
	if d, more := w.step(); more {
		t.Fatalf("what is allowed leads to %v", d)
	}
	w.traffic.Failed++
	d := rollout.Next(w.view())
	if d.Step != rollout.GoBack || !strings.Contains(d.Reason, "n2 failed 11 of 1000 requests") {
		t.Fatalf("%v", d)
	}
	w.traffic = rollout.Traffic{Requests: 2, Failed: 2} // more than 10 of 1000, whatever comes next
	if d, _ := w.step(); d.Step != rollout.GoBack {
		t.Fatalf("%v", d)
	}
}

// One that dies in its bake time speaks against the version; the same later does not.
func TestNext_DiesWhileBaking(t *testing.T) {
	w := open(t, 3)
	w.start(&pb.RolloutPlan{BakeMs: 60_000})
	for len(w.steps) < 2 {
		if _, more := w.step(); !more {
			w.now += time.Second
			w.loaded("n2")
		}
	}
	w.servers["n2"].state = stateSilent
	if d, more := w.step(); more {
		t.Fatalf("a node that does not answer leads to %v", d)
	}
	w.servers["n2"].state, w.servers["n2"].host = stateDown, true
	if d, more := w.step(); more {
		t.Fatalf("a host that was started anew leads to %v", d)
	}
	w.servers["n2"].host = false
	if d, _ := w.step(); d.Step != rollout.GoBack || !strings.Contains(d.Reason, "n2") {
		t.Fatalf("%v", d)
	}
}

func TestNext_EjectedWithTheNewVersion(t *testing.T) {
	const passed = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
	newer := election.Candidate{State: stateReady, ModelDigest: newDigest, Reason: "a canary failed"}
	old := election.Candidate{State: stateReady, ModelDigest: oldDigest}
	for ejected, goesBack := range map[string]bool{"n2": true, "n3": false} {
		v := view(running, newer, old, passed)
		v.InStep = 30 * time.Second // the bake time is over
		v.Wrong = []string{ejected}
		if d := rollout.Next(v); (d.Step == rollout.GoBack) != goesBack {
			t.Errorf("with %s ejected: %v", ejected, d)
		}
	}
}

// What people are shown of the bake time is what the rollout waits for.
func TestBakeLeft(t *testing.T) {
	w := open(t, 3)
	w.start(&pb.RolloutPlan{BakeMs: 60_000})
	var shown []string
	for rollout.Active(w.rollout()) {
		if d, more := w.step(); more {
			left := rollout.BakeLeft(w.view())
			shown = append(shown, fmt.Sprintf("%v %v", d.Step, left)[len("ROLLOUT_STEP_"):])
			w.now += 20 * time.Second
			if left > 0 && rollout.BakeLeft(w.view()) != 40*time.Second {
				t.Errorf("20s after %v: %v", shown, rollout.BakeLeft(w.view()))
			}
			continue
		}
		w.pass()
	}
	got := strings.Join(shown, ", ")
	if got != "TAKE 0s, PASS 1m0s, TAKE 0s, PASS 1m0s, SWITCH 1m0s, TAKE 0s, PASS 1m0s, END 0s" {
		t.Error(got)
	}
}

// A server with one model for life is down while it is started anew: the way back has not ended
// before it is there, unless it does not come.
func TestNext_BackWhileStartedAnew(t *testing.T) {
	for _, comes := range []bool{true, false} {
		w := open(t, 2)
		w.start(&pb.RolloutPlan{StepMs: 60_000})
		w.step() // n2 is taken
		w.loaded("n2")
		w.steer(pb.RolloutOrder_ROLLOUT_ORDER_ABORT)
		w.step()
		w.servers["n2"].state = stateDown
		w.now += 59 * time.Second
		if d, more := w.step(); more || !strings.Contains(d.Reason, "n2 is restarting") {
			t.Fatalf("n2 is down and has to get the previous version: %v after %v", d, w.steps)
		}
		if comes {
			w.servers["n2"].state, w.servers["n2"].digest = stateReady, oldDigest
		} else {
			w.now += time.Second
		}
		if r := w.run(); r.GetPhase() != rolledBack {
			t.Fatalf("%v", r)
		}
	}
}

// A server that does not come up again is not waited for until there is no more time for the whole
// way back: the others have the previous version.
func TestNext_BackInTime(t *testing.T) {
	w := open(t, 2)
	w.start(&pb.RolloutPlan{StepMs: 60_000, WholeMs: 30_000})
	w.step() // n2 is taken
	w.loaded("n2")
	w.steer(pb.RolloutOrder_ROLLOUT_ORDER_ABORT)
	w.step()
	w.servers["n2"].state, w.servers["n2"].loading = stateDown, ""
	if r := w.run(); r.GetPhase() != rolledBack {
		t.Fatalf("after %v: %v", w.now, r)
	}
}

// A node that says nothing is not waited for on the way back.
func TestNext_BackWithoutTheSilent(t *testing.T) {
	w := open(t, 2)
	w.start(&pb.RolloutPlan{StepMs: 60_000})
	w.step() // n2 is taken
	w.loaded("n2")
	w.steer(pb.RolloutOrder_ROLLOUT_ORDER_ABORT)
	w.step()
	w.servers["n2"].state = stateSilent
	if r := w.run(); r.GetPhase() != rolledBack || w.now >= time.Minute {
		t.Fatalf("after %v: %v", w.now, r)
	}
}

// On the way back, too, a failover finds a standby that is ready, whenever it comes: also where
// servers are down while they get the previous version, and where the way back begins in the middle
// of that.
func TestNext_BackOneByOne(t *testing.T) {
	for _, c := range []struct {
		name  string
		after int // steps of the way forth
		want  string
	}{
		{name: "done", after: 8, want: "TAKE n1, PASS n1, SWITCH n1, TAKE n2, PASS n2, TAKE n3, PASS n3, END "},
		{name: "while the second standby is started anew", after: 3, want: "TAKE n3, PASS n3, TAKE n2, PASS n2, END "},
		{
			name:  "while the former primary is started anew",
			after: 6,
			want:  "TAKE n1, PASS n1, SWITCH n1, TAKE n2, PASS n2, TAKE n3, PASS n3, END ",
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := open(t, 3)
			w.anew = true
			w.start(&pb.RolloutPlan{})
			for len(w.steps) < c.after {
				if _, more := w.step(); !more {
					w.pass()
				}
			}
			w.steps = nil
			w.steer(pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK)
			for range 100 {
				_, more := w.step()
				ready := 0
				for id, s := range w.servers {
					if id != w.group().GetHolder() && s.state == stateReady {
						ready++
					}
				}
				if ready == 0 {
					t.Fatalf("after %v no standby is ready", w.steps)
				}
				if !more {
					w.pass()
				}
			}
			if got := strings.Join(w.steps, ", "); got != c.want || w.rollout().GetPhase() != rolledBack {
				t.Errorf("%s\nwant %s\n%v", got, c.want, w.rollout())
			}
		})
	}
}

// Whatever happens, nothing is taken out that must not be (world.check), and it ends.
func TestNext_AnyWorld(t *testing.T) {
	dir := t.TempDir()
	n := 0
	rapid.Check(t, func(t *rapid.T) {
		n++
		size := rapid.IntRange(2, 5).Draw(t, "instances")
		w := newWorld(t, filepath.Join(dir, strconv.Itoa(n)), size)
		defer w.m.Close()
		w.anew = rapid.Bool().Draw(t, "one model for life")
		w.start(&pb.RolloutPlan{
			Strategy:       rapid.SampledFrom([]pb.RolloutStrategy{rolling, blueGreen}).Draw(t, "strategy"),
			MaxUnavailable: rapid.Uint32Range(0, 2).Draw(t, "max unavailable"),
			BakeMs:         rapid.Uint64Range(0, 2).Draw(t, "bake") * 10_000, StepMs: 60_000, WholeMs: 600_000,
		})
		for range rapid.IntRange(0, 60).Draw(t, "events") {
			w.event(t)
			w.step()
		}
		// Now nothing happens any more, but time goes on.
		if w.rollout().GetPaused() {
			w.steer(pb.RolloutOrder_ROLLOUT_ORDER_RESUME)
		}
		r := w.run()
		if !slices.Contains([]pb.RolloutPhase{done, rolledBack, failed}, r.GetPhase()) {
			t.Fatalf("%v", r)
		}
		if got := w.group().GetDesiredModel().GetDigest(); got != rollout.Goal(r).GetDigest() {
			t.Fatalf("%v, and the group wants %s", r, got)
		}
	})
}

// event is something that the rollout has no hand in.
func (w *world) event(t *rapid.T) {
	id := rapid.SampledFrom(w.nodes).Draw(t, "node")
	s := w.servers[id]
	switch rapid.IntRange(0, 11).Draw(t, "event") {
	case 0, 1, 2, 3:
		w.loaded(id)
	case 4, 5:
		w.now += time.Duration(rapid.IntRange(1, 20).Draw(t, "seconds")) * time.Second
	case 6:
		s.broken[newDigest] = true
	case 7: // it dies; if it was the primary, another takes over
		s.state, s.loading = rapid.SampledFrom([]pb.InstanceState{stateDown, stateSilent, stateFailed}).Draw(t,
			"how"), ""
		w.failover()
	case 8: // it comes back with what it was started with
		if s.loading == "" && (s.state == stateDown || s.state == stateSilent || s.state == stateFailed) {
			s.state, s.digest = stateReady, rapid.SampledFrom([]string{oldDigest, newDigest, ""}).Draw(t, "digest")
		}
		w.failover()
	case 9:
		w.steer(rapid.SampledFrom([]pb.RolloutOrder{
			pb.RolloutOrder_ROLLOUT_ORDER_PAUSE, pb.RolloutOrder_ROLLOUT_ORDER_RESUME,
			pb.RolloutOrder_ROLLOUT_ORDER_RESUME,
			pb.RolloutOrder_ROLLOUT_ORDER_ABORT, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK,
		}).Draw(t, "order"))
	}
}

// failover gives the group to an instance that is ready, if its primary is not.
func (w *world) failover() {
	if w.servers[w.group().GetHolder()].state == stateReady {
		return
	}
	for _, id := range w.nodes {
		if s := w.servers[id]; s.state == stateReady && s.digest != "" {
			w.grant(id)
			return
		}
	}
}
