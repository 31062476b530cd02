// SPDX-License-Identifier: Apache-2.0

package routecheck

import "testing"

func TestInTurn(t *testing.T) {
	for n, rounds := range map[int]int{1: 1, 7: 1, 8: 2, 40: 6} {
		seen := map[int]bool{}
		for round := range rounds {
			before := len(seen)
			for i := range n {
				if inTurn(100+round, i, n) {
					seen[i] = true
				}
			}
			if due := len(seen) - before; due > 7 {
				t.Errorf("%d of %d items are due in one round", due, n)
			}
		}
		if len(seen) != n {
			t.Errorf("%d of %d items were due in %d rounds", len(seen), n, rounds)
		}
	}
}
