// SPDX-License-Identifier: Apache-2.0

//go:build process

package check

import (
	"cmp"
	"testing"

	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

func TestGateChecks(t *testing.T) {
	stream := func(text, err string) int {
		return len(Streams([]record.Stream{{Text: text, Want: "abc", Error: err}}))
	}
	token := func(token record.Token) int {
		leases := []record.Lease{{Node: "a", Epoch: 1, From: 10, Until: 20}, {Node: "a", Epoch: 2, From: 40, Until: 50}}
		return len(Fenced([]record.Stream{{Tokens: []record.Token{token}}}, leases))
	}
	failed := func(err string, fault record.Fault) int {
		fault.Began, fault.Whole = cmp.Or(fault.Began, 15), 40
		return len(Survived([]record.Stream{{Gate: "a", Call: 10, Return: 20, Error: err}}, []record.Fault{fault}))
	}
	lostTwice := func(nodes int) int {
		return len(Survived([]record.Stream{{Error: "502", LostTwice: true}}, []record.Fault{{LostNodes: nodes}}))
	}
	balanced := record.Stream{Kind: "chat", Balanced: true}
	start, fault := record.EngineEvent{Parent: "a"}, record.EngineEvent{Parent: "a", Fault: "crash"}
	for name, c := range map[string]struct{ got, want int }{
		"complete":               {stream("abc", ""), 0},
		"visibly cut":            {stream("ab", "EOF"), 0},
		"silently cut":           {stream("ab", ""), 1},
		"wrong, then cut":        {stream("aa", "EOF"), 1},
		"delayed token":          {token(record.Token{Node: "a", Generated: 19, Received: 30}), 0},
		"paused token":           {token(record.Token{Node: "a", Generated: 25, Received: 41}), 0},
		"token between leases":   {token(record.Token{Node: "a", Generated: 25, Received: 30}), 1},
		"token of a standby":     {token(record.Token{Node: "b", Generated: 11, Received: 12}), 1},
		"survived":               {failed("", record.Fault{Kind: "kill"}), 0},
		"failed in one fault":    {failed("EOF", record.Fault{Kind: "kill", LostGates: []string{"b"}}), 1},
		"failed in two faults":   {failed("EOF", record.Fault{Kind: "kill+cut"}), 0},
		"failed with its gate":   {failed("EOF", record.Fault{Kind: "kill", LostGates: []string{"a"}}), 0},
		"failed before its gate": {failed("EOF", record.Fault{Kind: "kill", Began: 30, LostGates: []string{"a"}}), 1},
		"gave up after one node": {lostTwice(1), 1},
		"gave up after two":      {lostTwice(2), 0},
		"other error after two":  {failed("EOF", record.Fault{LostNodes: 2}), 1},
		"every kind balanced":    {len(Balanced([]record.Stream{balanced, {Kind: "chat"}})), 0},
		"a kind never balanced":  {len(Balanced([]record.Stream{balanced, {Kind: "tool call"}})), 1},
		"restart after a fault":  {len(Restarts([]record.EngineEvent{start, fault, start, {Parent: "b"}})), 0},
		"restart without one":    {len(Restarts([]record.EngineEvent{start, fault, start, start})), 1},
	} {
		if c.got != c.want {
			t.Errorf("%s: %d violations, want %d", name, c.got, c.want)
		}
	}
}
