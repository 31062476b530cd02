// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// indexed is what an index has of a session that exists.
type indexed struct {
	head
	mortal bool
}

func knownSessions(x *index) map[string]indexed {
	all := map[string]indexed{}
	for n := uint32(1); n <= x.used; n++ {
		if e := x.at(n); e.revision != 0 {
			all[x.key(n)] = indexed{e.head, e.mortal}
		}
	}
	return all
}

// inOrder lists what the index has from a key on.
func inOrder(x *index, from string) (keys []string) {
	x.order.ascend(x, from, func(n uint32) bool {
		keys = append(keys, x.key(n))
		return true
	})
	return keys
}

// TestIndex compares an index with a map, whatever is written, deleted, flushed and listed. Few
// bits of the hashes make many keys share one.
func TestIndex(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		x := newIndex()
		x.mask = 3
		want := map[string]indexed{}
		// above has the sessions that the layer of side 0 has, and whether they were deleted there.
		above := map[string]bool{}
		keys := rapid.Map(rapid.IntRange(0, 40), func(n int) string {
			return strings.Repeat("k", 1+n%3) + fmt.Sprint(n)
		})
		revision := uint64(0)
		t.Repeat(map[string]func(*rapid.T){
			"set": func(t *rapid.T) {
				key, mortal := keys.Draw(t, "key"), rapid.Bool().Draw(t, "mortal")
				revision++
				n := x.find(key)
				if n == 0 {
					n = x.add(key)
				}
				x.set(n, head{revision, 1}, mortal)
				x.at(n).above[0] = 1
				want[key], above[key] = indexed{head{revision, 1}, mortal}, false
			},
			"unset": func(t *rapid.T) {
				key := keys.Draw(t, "key")
				if _, exists := want[key]; !exists {
					return
				}
				n := x.find(key)
				x.unset(n)
				x.at(n).above[0] = 1
				delete(want, key)
				above[key] = true
			},
			"flush": func(t *rapid.T) {
				for key, deleted := range above {
					n := x.find(key)
					p := place{block: 1}
					if deleted {
						p = place{}
					}
					x.settle(n, 0, p)
					if gone := x.find(key) == 0; gone != deleted {
						t.Fatalf("%q was deleted: %v, has no entry: %v", key, deleted, gone)
					}
				}
				clear(above)
			},
			"compact": func(*rapid.T) { x.compact() },
			"arrange": func(t *rapid.T) {
				x.arrange(rapid.IntRange(1, 20).Draw(t, "most"))
			},
			"list": func(t *rapid.T) {
				x.arrange(1000)
				from := keys.Draw(t, "from")
				all := slices.Sorted(maps.Keys(want))
				at, _ := slices.BinarySearch(all, from)
				if got := inOrder(x, from); !slices.Equal(got, all[at:]) {
					t.Fatalf("from %q: %q, want %q", from, got, all[at:])
				}
				if got := inOrder(x.copy(), ""); !slices.Equal(got, all) {
					t.Fatalf("a copy has %q, want %q", got, all)
				}
			},
			"": func(t *rapid.T) {
				if got := knownSessions(x); !maps.Equal(got, want) {
					t.Fatalf("%v, want %v", got, want)
				}
				mortals := 0
				for key, k := range want {
					if n := x.find(key); n == 0 || x.key(n) != key {
						t.Fatalf("%q is not found", key)
					}
					if k.mortal {
						mortals++
					}
				}
				var found []string
				next := uint32(1)
				for next != 0 {
					var some []string
					some, next = x.mortalAfter(next, 7)
					found = append(found, some...)
				}
				if x.mortals != mortals || len(found) != mortals {
					t.Fatalf("%d have a time to live, it counts %d and finds %q", mortals, x.mortals, found)
				}
			},
		})
	})
}

// TestOrderDividesLeaves, and unites them with none when they are empty.
func TestOrderDividesLeaves(t *testing.T) {
	x := newIndex()
	var want []string
	for i := range 5 * leafEntries {
		key := fmt.Sprintf("%05d", i*7919%(5*leafEntries))
		want = append(want, key)
		x.set(x.add(key), head{1, 1}, false)
	}
	slices.Sort(want)
	for !x.arranged() {
		x.arrange(100)
	}
	if got := inOrder(x, ""); !slices.Equal(got, want) || len(x.order.leaves) < 5 {
		t.Fatalf("%d keys in %d leaves, want %d", len(got), len(x.order.leaves), len(want))
	}
	for _, key := range want[1:] {
		x.unset(x.find(key))
	}
	if got := inOrder(x, ""); !slices.Equal(got, want[:1]) || len(x.order.leaves) != 1 {
		t.Fatalf("%q in %d leaves", got, len(x.order.leaves))
	}
}
