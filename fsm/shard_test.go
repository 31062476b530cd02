// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"testing"

	"pgregory.net/rapid"
)

// TestShard compares a shard with a map. The hashes crowd around 0, so that the probes go round the
// end at any size.
func TestShard(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var s shard
		hashes, there := rapid.SliceOfN(rapid.Int32Range(-6, 6), 1, 40).Draw(t, "hashes"), map[cell]bool{}
		cellOf := func(i int) cell { return cell{uint32(hashes[i]), uint32(i + 1)} }
		for _, i := range rapid.SliceOfN(rapid.IntRange(0, len(hashes)-1), 50, 200).Draw(t, "toggled") {
			c := cellOf(i)
			there[c] = !there[c]
			if there[c] {
				s.add(c)
			} else {
				s.remove(c)
			}
			for i := range hashes {
				c := cellOf(i)
				if found := s.find(c.hash, func(n uint32) bool { return n == c.n }) != 0; found != there[c] {
					t.Fatalf("%v is found: %v, in %v", c, found, s.cells)
				}
			}
		}
	})
}
