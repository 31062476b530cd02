// SPDX-License-Identifier: Apache-2.0

package fsm

import "strings"

const (
	// namesChunk is how many bytes of names are allocated at a time. No name is longer.
	namesChunk = 64 << 10
	// namesSlack is how many bytes of dropped names are not worth a copy.
	namesSlack = 1 << 20
)

// nameRef is where names has a string.
type nameRef struct {
	chunk  uint32
	offset uint16
	length uint16
}

// names keeps strings, one behind the other, so that a million of them are some hundred for the
// garbage collector. What it gives out stays as it is.
type names struct {
	chunks []string
	// last is the chunk that is being filled.
	last *strings.Builder
	// bytes is the size of all strings.
	bytes int
	// dead is the size of those that were dropped.
	dead int
}

func (x *names) get(r nameRef) string {
	if r.length == 0 {
		return ""
	}
	return x.chunks[r.chunk][r.offset:][:r.length]
}

// add takes strings of less than namesChunk bytes.
func (x *names) add(s string) nameRef {
	if x.last == nil || x.last.Len()+len(s) > x.last.Cap() {
		x.last = &strings.Builder{}
		x.last.Grow(namesChunk - 1) // the last offset must fit into a nameRef
		x.chunks = append(x.chunks, "")
	}
	at := len(x.chunks) - 1
	r := nameRef{uint32(at), uint16(x.last.Len()), uint16(len(s))} //nolint:gosec // see namesChunk
	x.last.WriteString(s)
	x.chunks[at] = x.last.String() // the same memory, now with s
	x.bytes += len(s)
	return r
}

func (x *names) drop(r nameRef) { x.dead += int(r.length) }

// wasteful reports whether most of the memory is for strings that were dropped.
func (x *names) wasteful() bool { return x.dead > x.bytes/2+namesSlack }

// compact keeps only the names that are in use.
func (x *index) compact() {
	var kept names
	for n := uint32(1); n <= x.used; n++ {
		if e := x.at(n); e.name.length > 0 {
			e.name = kept.add(x.names.get(e.name))
		}
	}
	x.names = kept
}
