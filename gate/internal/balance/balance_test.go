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

func TestMarkDegraded(t *testing.T) {
	fast, slow, failing := Report{
		Pace: Pace{Event: 20 * time.Millisecond},
	}, Report{Pace: Pace{Event: 80 * time.Millisecond}}, Report{Pace: Pace{Failing: true}}
	for name, c := range map[string]struct {
		servers []Server
		want    bool
	}{
		"slow": {three(slow, fast, fast), true},
		"slow responses": {
			three(Report{Pace: Pace{Response: time.Minute}}, Report{Pace: Pace{Response: time.Second}}, Report{}),
			true,
		},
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
