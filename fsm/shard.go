// SPDX-License-Identifier: Apache-2.0

package fsm

import "math/bits"

const (
	shardBits = 8
	shards    = 1 << shardBits
	// minCells is how many a shard begins with.
	minCells = 8
)

// shardOf is the shard of a hash.
func shardOf(h uint32) uint32 { return h >> (32 - shardBits) }

// shard finds entries of the index by the lowest bits of their hashes: a table with linear probing
// (Knuth, TAOCP 3, 6.4). It has the hashes itself, since each look at one entry of a million waits
// for the memory.
type shard struct {
	// cells are a power of two, and a quarter at least is empty. None is between an entry's home
	// and its cell.
	cells []cell
	used  int
}

// cell has the number of an entry, 0 if it is empty.
type cell struct{ hash, n uint32 }

// wrap makes a position of a number. That of a hash is its home.
func (s *shard) wrap(i uint32) uint32 { return i & uint32(len(s.cells)-1) }

// find returns the first entry with a hash that is wanted, 0 if there is none.
func (s *shard) find(hash uint32, wanted func(n uint32) bool) uint32 {
	if s.used == 0 {
		return 0
	}
	for i := s.wrap(hash); ; i = s.wrap(i + 1) {
		if c := s.cells[i]; c.n == 0 || c.hash == hash && wanted(c.n) {
			return c.n
		}
	}
}

// cellsFor is how many a shard needs for so many entries.
func cellsFor(entries int) int {
	return 1 << bits.Len(uint(max(minCells, entries+(entries+2)/3)-1))
}

// moveTo takes empty cells in place of its own, and more of them.
func (s *shard) moveTo(cells []cell) {
	old := s.cells
	s.cells = cells
	s.used = 0
	for _, c := range old {
		if c.n != 0 {
			s.add(c)
		}
	}
}

func (s *shard) add(c cell) {
	if need := cellsFor(s.used + 1); need > len(s.cells) {
		s.moveTo(make([]cell, need))
	}
	i := s.wrap(c.hash)
	for s.cells[i].n != 0 {
		i = s.wrap(i + 1)
	}
	s.cells[i] = c
	s.used++
}

// remove takes out a cell that is there. Those behind it move into the gap, unless that is before
// their home.
func (s *shard) remove(c cell) {
	gap := s.wrap(c.hash)
	for ; s.cells[gap] != c; gap = s.wrap(gap + 1) {
		if s.cells[gap].n == 0 {
			panic("fsm: an entry of the index is not where its hash says")
		}
	}
	for i := s.wrap(gap + 1); s.cells[i].n != 0; i = s.wrap(i + 1) {
		if s.wrap(i-s.cells[i].hash) >= s.wrap(i-gap) {
			s.cells[gap] = s.cells[i]
			gap = i
		}
	}
	s.cells[gap] = cell{}
	s.used--
}
