// SPDX-License-Identifier: Apache-2.0

package election

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const down = pb.InstanceState_INSTANCE_STATE_DOWN

func TestRelieve(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*ReliefView)
		want   string
	}{
		"it sleeps": {func(*ReliefView) {}, "b"},
		"the best": {
			func(v *ReliefView) { v.Ranked = []Candidate{{NodeID: "c", State: ready}, {NodeID: "b", State: ready}} },
			"c",
		},
		"not for long yet":              {func(v *ReliefView) { v.Asleep += 2 }, ""},
		"it is not known for how long":  {func(v *ReliefView) { v.Asleep = 0 }, ""},
		"it has been woken":             {func(v *ReliefView) { v.Primary.State = ready }, ""},
		"it does not answer":            {func(v *ReliefView) { v.Primary = Candidate{} }, ""},
		"another was replaced just now": {func(v *ReliefView) { v.Last = v.Now.Add(time.Second - ReliefPause) }, ""},
		"asleep soon after another relief": {
			func(v *ReliefView) { v.Last, v.Asleep = v.Now.Add(-20*time.Second), v.Now.Add(-5*time.Second) },
			"b",
		},
		"another was replaced long ago": {func(v *ReliefView) { v.Last = v.Now.Add(-ReliefPause) }, "b"},
		"no standby is ready":           {func(v *ReliefView) { v.Ranked[0].State = warm }, ""},
		"there is no standby":           {func(v *ReliefView) { v.Ranked = nil }, ""},
		"the standby backs off":         {func(v *ReliefView) { v.Ranked[0].Unwilling = true }, ""},
		"automatic failover is paused":  {func(v *ReliefView) { v.Group.Paused = true }, ""},
		"held after repeated failovers": {func(v *ReliefView) { v.Group.Held = true }, ""},
		"its epoch is revoked":          {func(v *ReliefView) { v.Group.Revoked = true }, ""},
		"it is being promoted, and wakes": {
			func(v *ReliefView) { v.Group.Phase = pb.GroupPhase_GROUP_PHASE_GRANTED },
			"",
		},
		"another has the group by now": {func(v *ReliefView) { v.Group.Holder = "b" }, ""},
		"it has no model":              {func(v *ReliefView) { v.Primary.State = live }, ""},
		"and could not load it": {
			func(v *ReliefView) { v.Primary.State, v.Primary.Unwilling = live, true },
			"b",
		},
		"its node stops": {
			func(v *ReliefView) { v.Primary.State, v.Primary.Unwilling = ready, true },
			"",
		},
		"it is not its own replacement": {
			func(v *ReliefView) { v.Ranked = []Candidate{{NodeID: "a", State: ready}} },
			"",
		},
		"the first is not ready, but next": {
			func(v *ReliefView) { v.Ranked = []Candidate{{NodeID: "c", State: warm}, {NodeID: "b", State: ready}} },
			"b",
		},
	} {
		v := ReliefView{
			Group:   &pb.Group{Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "a"},
			Primary: Candidate{NodeID: "a", State: warm}, Ranked: []Candidate{{NodeID: "b", State: ready}},
			Asleep: clock.Instant(time.Hour) - clock.Instant(ReliefAfter) - 1, Now: clock.Instant(time.Hour),
		}
		c.change(&v)
		if got := Relieve(v); got != c.want {
			t.Errorf("%s: %q takes over, want %q", name, got, c.want)
		}
	}
}

// stuck stands for an instance that has no model and, as the primary, could not load it when it was
// told to.
const stuck = pb.InstanceState_INSTANCE_STATE_FAILED

// sleepers is a group whose primary is replaced when it sleeps, or is stuck, and nothing else.
type sleepers struct {
	states        [3]pb.InstanceState
	holder, moves int
	asleep, last  clock.Instant
	now           clock.Instant
}

func (w *sleepers) id(i int) string { return string(rune('a' + i)) }

func (w *sleepers) candidate(i int) Candidate {
	if w.states[i] == stuck {
		return Candidate{NodeID: w.id(i), State: live, Unwilling: i == w.holder}
	}
	return Candidate{NodeID: w.id(i), State: w.states[i]}
}

// second lets one pass, as the leader sees it.
func (w *sleepers) second() {
	w.now = w.now.Add(time.Second)
	switch {
	case w.candidate(w.holder).State != warm && w.candidate(w.holder).State != live:
		w.asleep = 0
	case w.asleep == 0:
		w.asleep = w.now
	}
	v := ReliefView{
		Group:   &pb.Group{Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: w.id(w.holder)},
		Primary: w.candidate(w.holder), Asleep: w.asleep, Last: w.last, Now: w.now,
	}
	for i := range w.states {
		if i != w.holder {
			v.Ranked = append(v.Ranked, w.candidate(i))
		}
	}
	if to := Relieve(v); to != "" {
		w.holder, w.last, w.asleep = int(to[0]-'a'), w.now, 0
		w.moves++
	}
}

// TestRelieve_StateSpace: from every state that three instances can be in, if nothing else happens,
// a primary that sleeps, or is stuck, is replaced once, by one that is ready, or never. One without
// a model that may yet load it stays. If somebody puts each primary to sleep, or breaks it, and
// mends each standby they take turns no faster than once a pause; if he mends it in time, never.
func TestRelieve_StateSpace(t *testing.T) {
	all := []pb.InstanceState{ready, warm, live, down, stuck}
	const long = 10 * time.Minute
	for n := range len(all) * len(all) * len(all) {
		start := [3]pb.InstanceState{all[n%5], all[n/5%5], all[n/25]}
		w := &sleepers{states: start, now: clock.Instant(time.Hour)}
		for range int(long / time.Second) {
			w.second()
		}
		want := 0
		if (start[0] == warm || start[0] == stuck) && (start[1] == ready || start[2] == ready) {
			want = 1
		}
		if w.moves != want || want == 1 && w.states[w.holder] != ready {
			t.Errorf("%v: %d moves, to %d", start, w.moves, w.holder)
		}
	}
	for name, nap := range map[string]int{
		"for good":     int(long / time.Second),
		"for a moment": int(ReliefAfter / time.Second),
	} {
		for _, how := range []pb.InstanceState{warm, stuck} {
			w := &sleepers{now: clock.Instant(time.Hour)}
			for i := range int(long / time.Second) {
				w.states = [3]pb.InstanceState{ready, ready, ready}
				if i%(nap+1) != nap {
					w.states[w.holder] = how
				}
				w.second()
			}
			most := int(long/(ReliefAgainAfter+time.Second)) + 1 // the new primary falls asleep one step later
			if name == "for a moment" {
				most = 0
			}
			if w.moves > most || most > 0 && w.moves < most-1 {
				t.Errorf("%v %s: %d moves, want %d", how, name, w.moves, most)
			}
		}
	}
}
