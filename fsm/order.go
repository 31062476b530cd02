// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"slices"
	"sort"
)

// leafEntries is when a leaf of an order is divided.
const leafEntries = 512

// order has entries of an index in the order of their keys.
type order struct {
	// leaves are not empty.
	leaves [][]uint32
}

// seek returns the place of the first entry whose key is not below key, or that behind all. There
// must be a leaf.
func (o *order) seek(x *index, key string) (leaf, at int) {
	leaf = sort.Search(len(o.leaves)-1, func(i int) bool { return x.key(o.leaves[i][len(o.leaves[i])-1]) >= key })
	l := o.leaves[leaf]
	return leaf, sort.Search(len(l), func(i int) bool { return x.key(l[i]) >= key })
}

// insert adds an entry that is not there.
func (o *order) insert(x *index, n uint32) {
	if len(o.leaves) == 0 {
		o.leaves = [][]uint32{{n}}
		return
	}
	leaf, at := o.seek(x, x.key(n))
	l := slices.Insert(o.leaves[leaf], at, n)
	o.leaves[leaf] = l
	if len(l) > leafEntries {
		half := len(l) / 2
		o.leaves[leaf] = l[:half:half]
		o.leaves = slices.Insert(o.leaves, leaf+1, slices.Clone(l[half:]))
	}
}

// remove takes out the entry of a key, which is there.
func (o *order) remove(x *index, key string) {
	leaf, at := o.seek(x, key)
	if l := slices.Delete(o.leaves[leaf], at, at+1); len(l) > 0 {
		o.leaves[leaf] = l
	} else {
		o.leaves = slices.Delete(o.leaves, leaf, leaf+1)
	}
}

// ascend calls fn with the entries from a key on until it returns false.
func (o *order) ascend(x *index, from string, fn func(n uint32) bool) {
	if len(o.leaves) == 0 {
		return
	}
	for leaf, at := o.seek(x, from); leaf < len(o.leaves); leaf, at = leaf+1, 0 {
		for _, n := range o.leaves[leaf][at:] {
			if !fn(n) {
				return
			}
		}
	}
}

func (o *order) copy() order {
	if len(o.leaves) == 0 {
		return order{}
	}
	return order{leaves: [][]uint32{slices.Concat(o.leaves...)}}
}
