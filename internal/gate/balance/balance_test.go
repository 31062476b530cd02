// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"slices"
	"testing"
	"time"
)

func three(a, b, c Report) []Server {
	servers := []Server{{Node: "a", Report: a}, {Node: "b", Report: b}, {Node: "c", Report: c}}
	for i := range servers {
		servers[i].Weight = max(1, servers[i].Weight)
	}
	MarkDegraded(servers)
	return servers
}

func TestSpread(t *testing.T) {
	got, isB := map[string]int{}, func(s Server) bool { return s.Node == "b" }
	for i := range 2500 {
		key, all := Key{byte(i), byte(i >> 8)}, three(Report{Weight: 2}, Report{}, Report{Pace: Pace{Failing: true}})
		rest := slices.DeleteFunc(slices.Clone(all), isB)
		Spread(all, key)
		Spread(rest, key)
		got[all[0].Node]++
		if !slices.Equal(rest, slices.DeleteFunc(all, isB)) {
			t.Fatal("the loss of one server reorders the others")
		}
	}
	for node, want := range map[string]int{"a": 1649, "b": 825, "c": 26} {
		if got[node] < want-60 || got[node] > want+60 {
			t.Errorf("%s has %d conversations, want about %d", node, got[node], want)
		}
	}
}

func TestQueue_BoundsOneHotConversation(t *testing.T) {
	servers := three(Report{Capacity: 4, Running: 4}, Report{Capacity: 4, Running: 4}, Report{Capacity: 4, Running: 4})
	for range 48 {
		s := &servers[slices.Index(servers, Queue(servers, Key{}))]
		s.Running++
		if s.Running > 26 {
			t.Fatalf("unbalanced: %v", servers)
		}
	}
}

func TestLimit_RemembersTheSlots(t *testing.T) {
	for name, c := range map[string]struct{ own, other, running, want int }{
		"no server has been full":  {0, 0, 3, 7},
		"it has been full":         {4, 0, 3, 4},
		"another has been full":    {0, 4, 3, 4},
		"it is larger than others": {6, 4, 3, 6},
		"it runs more than those":  {0, 4, 8, 14},
		"all have more to do":      {4, 4, 9, 10},
	} {
		servers := three(
			Report{Running: c.running, Slots: c.own},
			Report{Running: c.running, Slots: c.other},
			Report{Running: c.running},
		)
		if got := Limit(servers, servers[0]); got != c.want {
			t.Errorf("%s: the limit is %d, want %d", name, got, c.want)
		}
	}
}

func TestSlots_RequestsThatGaugesDoNotShowYetMayBeWaiting(t *testing.T) {
	servers := three(Report{Running: 7, PeakRunning: 4}, Report{Slots: 4}, Report{})
	if got := Slots(servers, servers[0]); got != 4 {
		t.Errorf("%d slots, want 4", got)
	}
}

func TestEven_AGuessedWindowDoesNotMakeAServerLarger(t *testing.T) {
	for name, c := range map[string]struct {
		report Report
		want   string
	}{
		"it has not been full":       {Report{Running: 6, PeakRunning: 4, Window: 16, Learned: true}, "b"},
		"it runs more than others":   {Report{Running: 6, PeakRunning: 6, Window: 16, Learned: true}, "a"},
		"it was full at a high load": {Report{Running: 4, PeakRunning: 4, Window: 16, Learned: true, Slots: 15}, "a"},
		"it has run more before":     {Report{Running: 4, PeakRunning: 45, Window: 68, Learned: true}, "a"},
		"it has no gauges":           {Report{Running: 20, Window: 68, Learned: true}, "a"},
		"its capacity is declared":   {Report{Running: 4, PeakRunning: 4, Window: 16}, "a"},
	} {
		small := Report{Running: 3, PeakRunning: 3, Window: 5, Learned: true, Slots: 4}
		servers := three(c.report, small, small)
		Even(servers)
		if servers[0].Node != c.want {
			t.Errorf("%s: %s is first, want %s", name, servers[0].Node, c.want)
		}
	}
}

func TestLimit_AConversationLeavesAQueueThatItCannotPass(t *testing.T) {
	passable := Report{Mixed: true, Running: 7, Queued: 3, OtherAdapters: 3}
	servers := three(Report{Mixed: true, Running: 6, Queued: 2}, passable, passable)
	for i, wantFull := range []bool{true, false, false} {
		if limit := Limit(servers, servers[i]); (servers[i].Running >= limit) != wantFull {
			t.Errorf("%s runs %d requests and has the limit %d", servers[i].Node, servers[i].Running, limit)
		}
	}
}

func TestEven_RequestsPassThoseThatWaitForAnAdapter(t *testing.T) {
	for others, want := range map[int]string{0: "a", 1: "a", 4: "b"} {
		servers := three(
			Report{Mixed: true, OtherAdapters: others, Running: 5, Queued: 1},
			Report{Mixed: true, OtherAdapters: others, Running: 6, Queued: 4},
			Report{Mixed: true, OtherAdapters: others, Running: 20, Queued: 19},
		)
		Even(servers)
		if servers[0].Node != want {
			t.Errorf("with %d requests for other adapters, %s is first, want %s", others, servers[0].Node, want)
		}
	}
}

func TestEven_AvoidsADoubtfulServerWhileAnotherHasLittleToDo(t *testing.T) {
	for running, want := range map[int]string{3: "b", 5: "a"} {
		servers := three(Report{Doubtful: true}, Report{Running: running}, Report{Running: 9})
		Even(servers)
		if servers[0].Node != want {
			t.Errorf("beside a server with %d requests, %s is first, want %s", running, servers[0].Node, want)
		}
	}
}

func TestReserve_IgnoresAMomentaryQueue(t *testing.T) {
	servers := three(Report{Capacity: 4, PeakRunning: 16}, Report{Capacity: 32}, Report{Capacity: 8, PeakRunning: 2})
	if largest, left, ok := Reserve(servers); !ok || largest != servers[1].Node || left != 24 {
		t.Errorf("without %s, %d are left (%v)", largest, left, ok)
	}
}

func TestMarkDegraded(t *testing.T) {
	fast, slow, failing := Report{
		Pace: Pace{Event: 20 * time.Millisecond},
	}, Report{Pace: Pace{Event: 80 * time.Millisecond}}, Report{Pace: Pace{Failing: true}}
	for name, c := range map[string]struct {
		servers []Server
		want    bool
	}{
		"slow":              {three(slow, fast, fast), true},
		"one fast peer":     {three(slow, slow, fast), false},
		"idle peers":        {three(slow, Report{}, Report{}), false},
		"excused by weight": {three(slow, Report{Pace: fast.Pace, Weight: 3}, Report{}), false},
		"all fail":          {three(failing, failing, failing), false},
	} {
		Spill(c.servers)
		if (c.servers[2].Node == "a") != c.want {
			t.Errorf("%s: %v", name, c.servers)
		}
	}
}

func TestOverflow_DisplacesTheSameConversation(t *testing.T) {
	var o Overflow
	got := []bool{
		o.Admit("a", 8, 8), o.Admit("a", 7, 8), o.Admit("b", 7, 8), o.Admit("a", 3, 8), o.Admit("a", 7, 8),
		o.Admit("", 8, 8), o.Admit("", 7, 8),
	}
	if !slices.Equal(got, []bool{false, false, true, true, true, false, true}) {
		t.Error(got)
	}
}

func TestLimitGuesses(t *testing.T) {
	full := Server{Report: Report{Learned: true, Window: 5, Slots: 4}}
	for name, c := range map[string]struct {
		report Report
		want   int
	}{
		"it has a queue at the same load": {Report{Learned: true, Window: 16, PeakRunning: 4, Queued: 2}, 5},
		"it has no queue":                 {Report{Learned: true, Window: 16, PeakRunning: 4}, 16},
		"it has run more":                 {Report{Learned: true, Window: 16, PeakRunning: 5, Queued: 2}, 16},
		"its capacity is declared":        {Report{Window: 16, PeakRunning: 4, Queued: 2}, 16},
	} {
		servers := []Server{full, {Report: c.report}}
		LimitGuesses(servers)
		if got := servers[1].Window; got != c.want {
			t.Errorf("%s: its window is %d, want %d", name, got, c.want)
		}
	}
}

func TestMeter_OldStreamsDoNotHideASlowdown(t *testing.T) {
	const fast, slow = 100 * time.Millisecond, 2 * time.Second
	var meter Meter
	now := time.Now()
	add := func(samples *Samples, value, want time.Duration) {
		t.Helper()
		now = now.Add(time.Second)
		samples.Add(now, value)
		if got := meter.Pace(now).Latest; got != want {
			t.Errorf("the latest time per token is %v, want %v", got, want)
		}
	}

	add(&meter.Events, fast, 0)
	add(&meter.Events, fast, fast)
	add(&meter.Tokens, slow, fast)
	add(&meter.Tokens, slow, slow)
	add(&meter.Events, fast, fast)
	add(&meter.Tokens, slow, fast)
}
