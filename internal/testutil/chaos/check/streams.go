// SPDX-License-Identifier: Apache-2.0

package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

// Streams checks that each response is complete, or a correct prefix followed by an error.
func Streams(streams []record.Stream) []record.Violation {
	f := &found{check: "stream"}
	for _, s := range streams {
		if !strings.HasPrefix(s.Want, s.Text) || s.Error == "" && s.Text != s.Want {
			f.add("", "a client of %s received %q with error %q, want %q", s.Gate, s.Text, s.Error, s.Want)
		}
	}
	return f.violations()
}

// Survived checks that no request fails while its gate lives and one fault happens at a time.
func Survived(streams []record.Stream, faults []record.Fault) []record.Violation {
	f := &found{check: "availability"}
	for _, s := range streams {
		if s.Error == "" {
			continue
		}
		var during []string
		excused := false
		for _, fault := range faults {
			if fault.Began <= s.Return && fault.Whole >= s.Call {
				during = append(during, fmt.Sprintf("round %d (%s)", fault.Round, fault.What))
				excused = excused ||
					strings.Contains(fault.Kind, "+") ||
					slices.Contains(fault.LostGates, s.Gate) ||
					s.LostTwice && fault.LostNodes >= 2
			}
		}
		if !excused {
			f.add(
				"",
				"a %s request through %s failed in %s: %s",
				s.Kind,
				s.Gate,
				cmp.Or(strings.Join(during, " and "), "no round"),
				s.Error,
			)
		}
	}
	return f.violations()
}

// Balanced checks that a run with the "hactl init" settings has exercised them: each kind of
// request was balanced and complete at least once.
func Balanced(streams []record.Stream) []record.Violation {
	f, balanced := &found{check: "proof"}, map[string]bool{}
	for _, s := range streams {
		balanced[s.Kind] = balanced[s.Kind] || s.Balanced && s.Error == ""
	}
	for _, kind := range slices.Sorted(maps.Keys(balanced)) {
		if !balanced[kind] {
			f.add("", "no %s request was balanced and complete", kind)
		}
	}
	return f.violations()
}

// Fenced checks that each token's node held a lease at some time between the token's generation
// and its arrival. leases are those of the streams' group.
func Fenced(streams []record.Stream, leases []record.Lease) []record.Violation {
	f, last := &found{check: "fence"}, lastLeases(leases)
	for _, s := range streams {
		for _, t := range s.Tokens {
			if !slices.ContainsFunc(last, func(l record.Lease) bool {
				return l.Node == t.Node && l.From <= t.Received && l.Until >= t.Generated
			}) {
				f.add(
					"",
					"%s relayed a token without a lease: generated at %d, received through %s %v later",
					t.Node,
					t.Generated,
					s.Gate,
					t.Received.Sub(t.Generated),
				)
				break
			}
		}
	}
	return f.violations()
}

// Restarts checks that a running node restarts its model server only after a fault in that server.
func Restarts(events []record.EngineEvent) []record.Violation {
	f, healthy := &found{check: "restart"}, map[string]bool{}
	for _, e := range events {
		if e.Fault == "" && healthy[e.Parent] {
			f.add("", "node process %s restarted a healthy model server at %d", e.Parent, e.At)
		}
		healthy[e.Parent] = e.Fault == ""
	}
	return f.violations()
}
