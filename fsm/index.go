// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"fmt"
	"hash/maphash"
	"math"
	"slices"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// head is what a write has to know of the session that it replaces.
type head struct{ revision, created uint64 }

func headOf(x *pb.Session) head { return head{x.GetRevision(), x.GetCreateRevision()} }

// place says where the file has the newest record of a session; the zero place: nowhere.
type place struct {
	// block of the journal, from 1 on, and where the record is in it.
	block  uint64
	offset uint32
	bytes  uint32
}

// entry is what the index has of one session.
type entry struct {
	// head of the session, the zero head if there is none now.
	head
	name nameRef
	// place is that of the last flush that ended. Only the flusher changes it, under the
	// Machine's lock, and reads it without.
	place
	// labels and size are those of the session as it is now. size is its state.SessionBytes.
	labels labelFilter
	size   uint32
	// above is where the two layers have the session, from 1 on, by side.
	above [2]uint32
	// next is, of a free entry, the number of another one.
	next uint32
	// mortal: the session has a time to live.
	mortal bool
	// ordered is set if order has the entry.
	ordered bool
	// waiting is set if fresh has the entry.
	waiting bool
}

// entries are given out by number, from 1 on. They do not move: who has this slice can use those
// that it had then.
type entries []*[chunkEntries]entry

// chunkEntries is how many entries are made at a time.
const chunkEntries = 1024

func (e entries) at(n uint32) *entry { return &e[n/chunkEntries][n%chunkEntries] }

// index knows every session by its key: what a write has to know of the one before, and where
// its record is, above the file or in it. There may be millions, so it has nothing in it that the
// garbage collector would have to follow.
//
// An entry lives for as long as a layer or the file refers to it, and so some time after its
// session was deleted.
type index struct {
	seed maphash.Seed
	// mask of the hashes: less than all bits in tests.
	mask uint32
	// shards find the entries, by the highest bits of the hash: nothing is applied while one grows.
	shards [shards]shard
	entries
	// used counts the numbers that were given out.
	used uint32
	// free is the first of those that were given back.
	free  uint32
	names names
	// mortals is how many sessions have a time to live.
	mortals int
	// clearMarkers is how many session IDs start with ClearMarkerPrefix.
	clearMarkers int
	// order has the sessions in the order of their keys, but for some of those in fresh. Only
	// lists need it: see arrange.
	order order
	fresh []uint32
}

func newIndex() *index { return &index{seed: maphash.MakeSeed(), mask: math.MaxUint32} }

//nolint:gosec // cut on purpose
func (x *index) hash(key string) uint32 { return uint32(maphash.String(x.seed, key)) & x.mask }

func (x *index) hashBytes(key []byte) uint32 { return uint32(maphash.Bytes(x.seed, key)) & x.mask }

func (x *index) key(n uint32) string { return x.names.get(x.at(n).name) }

// expect makes room to find so many sessions, which spares an index that is being loaded to grow in
// steps. The shards get it in one piece, which stays until the last of them has outgrown it: some
// MiB for a million, if they stop growing just then.
func (x *index) expect(sessions int) {
	each := cellsFor(sessions / shards)
	room := make([]cell, shards*each)
	for i := range x.shards {
		if s := &x.shards[i]; len(s.cells) < each {
			s.moveTo(room[i*each:][:each:each])
		}
	}
	x.fresh = slices.Grow(x.fresh, sessions)
}

// find returns the number of the entry of a key, 0 if there is none.
func (x *index) find(key string) uint32 { return x.findHashed(x.hash(key), key) }

func (x *index) findHashed(h uint32, key string) uint32 {
	return x.shards[shardOf(h)].find(h, func(n uint32) bool { return x.key(n) == key })
}

// add makes an entry for a key that has none.
func (x *index) add(key string) uint32 { return x.addHashed(x.hash(key), x.names.add(key)) }

func (x *index) addHashed(h uint32, name nameRef) uint32 {
	n := x.free
	if n != 0 {
		x.free = x.at(n).next
	} else {
		x.used++
		n = x.used
		if int(n/chunkEntries) == len(x.entries) {
			x.entries = append(x.entries, new([chunkEntries]entry))
		}
	}
	x.shards[shardOf(h)].add(cell{h, n})
	e := x.at(n)
	*e = entry{name: name, waiting: e.waiting}
	return n
}

// drop gives an entry back that nothing refers to any more.
func (x *index) drop(n uint32) {
	e := x.at(n)
	if e.revision != 0 || e.ordered || e.above != [2]uint32{} || e.place != (place{}) {
		panic(fmt.Sprintf("fsm: session %q is still in use: %+v", x.key(n), *e))
	}
	h := x.hash(x.key(n))
	x.shards[shardOf(h)].remove(cell{h, n})
	x.names.drop(e.name)
	*e = entry{next: x.free, waiting: e.waiting}
	x.free = n
}

// lookup returns the entry of a key, 0 if there is none, and the head of its session.
func (x *index) lookup(key string) (n uint32, revision, created uint64) {
	if n = x.find(key); n == 0 {
		return 0, 0, 0
	}
	e := x.at(n)
	return n, e.revision, e.created
}

// write notes that the session of entry n was written, or deleted if s is nil. It adds an entry if
// n is 0, and returns its number.
func (x *index) write(n uint32, key string, s *pb.Session) uint32 {
	if s == nil {
		x.unset(n)
		return n
	}
	if n == 0 {
		n = x.add(key)
	}
	x.set(n, headOf(s), s.GetTtlMs() != 0)
	e := x.at(n)
	e.labels = x.filterOf(s.GetLabels())
	e.size = uint32(state.SessionBytes(s)) //nolint:gosec // a session is far smaller
	return n
}

// set notes that a session was written.
func (x *index) set(n uint32, h head, mortal bool) {
	e := x.at(n)
	if e.revision == 0 && !e.waiting {
		e.waiting = true
		x.fresh = append(x.fresh, n)
	}
	if e.revision == 0 && x.isClearMarker(n) {
		x.clearMarkers++
	}
	x.setMortal(e, mortal)
	e.head = h
}

// unset notes that a session was deleted.
func (x *index) unset(n uint32) {
	e := x.at(n)
	if e.ordered {
		x.order.remove(x, x.key(n))
		e.ordered = false
	}
	if e.revision != 0 && x.isClearMarker(n) {
		x.clearMarkers--
	}
	x.setMortal(e, false)
	e.head = head{}
}

// settle notes that the file has what the layer of a side has of an entry, and where.
func (x *index) settle(n uint32, side uint8, at place) {
	e := x.at(n)
	e.above[side] = 0
	e.place = at
	if e.revision == 0 && e.above == [2]uint32{} && e.place == (place{}) {
		x.drop(n)
	}
}

func (x *index) setMortal(e *entry, mortal bool) {
	switch {
	case mortal && !e.mortal:
		x.mortals++
	case !mortal && e.mortal:
		x.mortals--
	}
	e.mortal = mortal
}

// arranged reports whether order has all sessions.
func (x *index) arranged() bool { return len(x.fresh) == 0 }

// arrange puts some of the fresh sessions, at most most, into the order. Writes leave that to
// whom it may concern: most clusters are never asked for a list.
func (x *index) arrange(most int) {
	some := x.fresh[max(0, len(x.fresh)-most):]
	for _, n := range some {
		e := x.at(n)
		e.waiting = false
		if e.revision != 0 && !e.ordered {
			x.order.insert(x, n)
			e.ordered = true
		}
	}
	x.fresh = x.fresh[:len(x.fresh)-len(some)]
}

// copy is the index as it is now, for reading in order.
func (x *index) copy() *index {
	c := &index{names: names{chunks: append([]string(nil), x.names.chunks...)}, order: x.order.copy(), used: x.used}
	for _, chunk := range x.entries {
		same := *chunk
		c.entries = append(c.entries, &same)
	}
	return c
}

// mortalAfter returns the keys of sessions with a time to live among some entries from a number on,
// and the number to go on with, 0 behind the last one.
func (x *index) mortalAfter(from uint32, some int) (keys []string, next uint32) {
	for n := from; n <= x.used && x.mortals > 0; n++ {
		if n-from == uint32(some) { //nolint:gosec // few
			return keys, n
		}
		if x.at(n).mortal {
			keys = append(keys, x.key(n))
		}
	}
	return keys, 0
}
