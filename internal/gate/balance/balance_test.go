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
	return servers
}

func TestSpread(t *testing.T) {
	got, isB := map[string]int{}, func(s Server) bool { return s.Node == "b" }
	for i := range 2500 {
		key, all := Key{byte(i), byte(i >> 8)}, three(Report{Weight: 2}, Report{}, Report{Failing: true})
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
		"another has been full":    {0, 4, 3, 7},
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

func TestLimit_WithAdaptersAConversationLeavesALongerQueue(t *testing.T) {
	shorter := Report{Mixed: true, Running: 5, Queued: 1}
	servers := three(Report{Mixed: true, Running: 7, Queued: 3}, shorter, shorter)
	for i, wantFull := range []bool{true, false, false} {
		if limit := Limit(servers, servers[i]); (servers[i].Running >= limit) != wantFull {
			t.Errorf("%s runs %d requests and has the limit %d", servers[i].Node, servers[i].Running, limit)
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

func TestSlowdown(t *testing.T) {
	fast := Report{Event: 20 * time.Millisecond}
	slow := Report{Event: 80 * time.Millisecond}
	for name, c := range map[string]struct {
		servers []Server
		want    float64
	}{
		"slow":              {three(slow, fast, fast), 4},
		"one fast peer":     {three(slow, slow, fast), 1},
		"idle peers":        {three(slow, Report{}, Report{}), 0},
		"excused by weight": {three(slow, Report{Pace: fast.Pace, Weight: 4}, Report{}), 1},
	} {
		if got := Slowdown(c.servers, c.servers[0]); got.Streams != c.want {
			t.Errorf("%s: %+v, want %v", name, got, c.want)
		}
	}
}

func TestSpill_PutsDegradedServersLast(t *testing.T) {
	servers := three(Report{Failing: true}, Report{Slowdown: 4}, Report{})
	Spill(servers)
	if got := servers[0].Node + servers[1].Node + servers[2].Node; got != "cba" {
		t.Errorf("the order is %s", got)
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
