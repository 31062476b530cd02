// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"testing"
	"time"
)

// Of two nodes one says hello at a time, and each has its turn.
func TestAsks(t *testing.T) {
	asks := func(own, other string, every time.Duration) bool {
		n := &Discovery{cfg: Config{NodeID: own}, GreetEvery: every, progress: map[string]progress{other: {at: time.Now().Add(time.Hour)}}}
		return n.asks(other)
	}
	const month = 30 * 24 * time.Hour // the turn does not change meanwhile
	if first, second := asks("n1", "n2", month), asks("n2", "n1", month); first == second {
		t.Errorf("both or none ask: %v", first)
	}
	turns := map[bool]bool{}
	for end := time.Now().Add(time.Minute); len(turns) < 2; {
		if time.Now().After(end) {
			t.Fatalf("in a minute n1 has had no turn, or all: %v", turns)
		}
		turns[asks("n1", "n2", time.Millisecond)] = true
	}
	for name, heard := range map[string]map[string]progress{"never": {}, "long ago": {"n2": {at: time.Now().Add(-2 * month)}}} {
		for _, own := range []string{"n1", "n3"} {
			if !(&Discovery{cfg: Config{NodeID: own}, GreetEvery: month, progress: heard}).asks("n2") {
				t.Errorf("%s does not ask n2, of which it has heard %s", own, name)
			}
		}
	}
}
