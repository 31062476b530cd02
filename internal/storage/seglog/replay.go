// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"errors"
	"fmt"
	"math"

	"github.com/hashicorp/raft"
)

// location is where an entry lies.
type location struct {
	in *segment
	// position is that of the record's append.
	position uint32
	// number is that append's number.
	number uint32
	// offset is where the record begins in the append's payload.
	offset uint32
	// length is that of the record.
	length uint32
	// term and kind are those of the entry.
	term uint64
	kind raft.LogType
}

// contents are what the appends add up to.
type contents struct {
	stored IndexSet
	at     map[uint64]location
	// values by name; their order in headers is that of the names.
	values map[string][]byte
	// head is the header that they begin with.
	head header
}

func newContents() contents {
	return contents{at: map[uint64]location{}, values: map[string][]byte{}}
}

// store puts an entry where it lies now.
func (c *contents) store(index uint64, where location) {
	if old, ok := c.at[index]; ok {
		old.in.live--
	}
	c.at[index] = where
	where.in.live++
	c.stored = c.stored.Add(index, index)
}

// remove forgets the entries first..last.
func (c *contents) remove(first, last uint64) {
	if last < first {
		return
	}
	if last-first >= uint64(len(c.at)) { // a range may be of any size
		for i := range c.at {
			if first <= i && i <= last {
				c.drop(i)
			}
		}
	} else {
		for i := first; i <= last; i++ {
			c.drop(i)
		}
	}
	c.stored = c.stored.Remove(first, last)
}

func (c *contents) drop(index uint64) {
	if where, ok := c.at[index]; ok {
		where.in.live--
		delete(c.at, index)
	}
}

// replay takes over one append of a segment.
func (c *contents) replay(in *segment, a found) error {
	return eachRecord(a.body, func(record any, offset, length int) error {
		head, isHeader := record.(header)
		if isHeader != (a.number == 0 && offset == 0) {
			return errors.New("a segment must have exactly one header, at its start")
		}
		switch r := record.(type) {
		case header:
			return c.begin(in, head)
		case *raft.Log:
			if r.Index == 0 || r.Index == math.MaxUint64 {
				return fmt.Errorf("invalid entry index %d", r.Index)
			}
			c.store(r.Index, location{
				in:       in,
				position: a.position,
				number:   a.number,
				offset:   uint32(offset + lengthBytes),
				length:   uint32(length),
				term:     r.Term,
				kind:     r.Type,
			})
		case IndexRun:
			c.remove(r.First, r.Last)
		case value:
			c.values[r.name] = append([]byte(nil), r.data...)
		}
		return nil
	})
}

// begin takes over what the log had when a segment was begun.
func (c *contents) begin(in *segment, h header) error {
	if h.segment != in.number {
		return fmt.Errorf("the header claims segment %d", h.segment)
	}
	if in.capacity < h.capacity {
		return fmt.Errorf("the segment is truncated: it had %d sectors and has %d", h.capacity, in.capacity)
	}
	for i, v := range h.values {
		h.values[i].data = append([]byte(nil), v.data...)
		c.values[v.name] = h.values[i].data
	}
	c.stored = append(IndexSet(nil), h.stored...)
	c.head = h
	return nil
}

// meets compares what a segment ends with, and how far it goes, with what the header of the next
// one says.
func (c *contents) meets(held end, next header) error {
	if next.before != held {
		return fmt.Errorf("the header says the previous segment has %d appends in %d sectors, found %d in %d",
			next.before.appends, next.before.sectors, held.appends, held.sectors)
	}
	if !equalSets(next.stored, c.stored) {
		return fmt.Errorf("the header says the log had the indexes %v, found %v", next.stored, c.stored)
	}
	if len(next.values) != len(c.values) {
		return fmt.Errorf("the header says there were %d values, found %d", len(next.values), len(c.values))
	}
	for _, v := range next.values {
		if string(c.values[v.name]) != string(v.data) {
			return fmt.Errorf("the value of %q differs from that in the previous segment", v.name)
		}
	}
	return nil
}

func equalSets(a, b IndexSet) bool {
	if len(a) != len(b) {
		return false
	}
	for i := range a {
		if a[i] != b[i] {
			return false
		}
	}
	return true
}

// complete says whether each index that the log has was found in a segment.
func (c *contents) complete() error {
	if c.stored.Count() == uint64(len(c.at)) {
		return nil
	}
	for _, r := range c.stored {
		for i := r.First; i <= r.Last; i++ {
			if _, ok := c.at[i]; !ok {
				return fmt.Errorf("%w: entry %d is in none of the segments", ErrDamaged, i)
			}
		}
	}
	return fmt.Errorf("%w: found entries outside the log's index range", ErrDamaged)
}
