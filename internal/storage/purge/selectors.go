// SPDX-License-Identifier: Apache-2.0

// Package purge says which sessions a purge deletes, and records purges so that a restore can repeat
// them. It does no I/O.
package purge

import (
	"cmp"
	"slices"
)

// Label is one label of a session.
type Label struct{ Key, Value string }

// Selectors match the sessions that have all labels of any one of them. Matching a session takes
// about as long with many as with one.
type Selectors struct {
	// All has the labels of each selector.
	All [][]Label
	// byLabel has the position of each selector under the label that it shares with the fewest others.
	byLabel map[Label][]int
}

// NewSelectors indexes selectors, each of which has at least one label.
func NewSelectors(all [][]Label) Selectors {
	s := Selectors{All: all, byLabel: map[Label][]int{}}
	uses := map[Label]int{}
	for _, labels := range all {
		for _, label := range labels {
			uses[label]++
		}
	}
	for i, labels := range all {
		rarest := slices.MinFunc(labels, func(a, b Label) int { return cmp.Compare(uses[a], uses[b]) })
		s.byLabel[rarest] = append(s.byLabel[rarest], i)
	}
	return s
}

// Matching returns the positions of the selectors that match a session's labels.
func (s Selectors) Matching(labels map[string]string) (positions []int) {
	lacks := func(label Label) bool {
		value, ok := labels[label.Key]
		return !ok || value != label.Value
	}
	for key, value := range labels {
		for _, i := range s.byLabel[Label{Key: key, Value: value}] {
			if !slices.ContainsFunc(s.All[i], lacks) {
				positions = append(positions, i)
			}
		}
	}
	return positions
}
