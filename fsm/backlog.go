// SPDX-License-Identifier: Apache-2.0

package fsm

import "github.com/hastate/hastate/internal/state"

// backlog is events, first in first out, in a circular buffer. The zero value is empty.
type backlog struct {
	// slots are a power of two. Those from first on have the n events.
	slots []sizedEvent
	first int
	n     int
	// bytes is the size of all events.
	bytes int
}

// sizedEvent keeps the size: when an event is dropped its records have long left the processor's
// caches.
type sizedEvent struct {
	Event
	bytes int
}

// at is an event by its position, the oldest first.
func (b *backlog) at(i int) *sizedEvent { return &b.slots[(b.first+i)&(len(b.slots)-1)] }

func (b *backlog) push(e *state.Event) {
	if b.n == len(b.slots) {
		slots := make([]sizedEvent, max(1, 2*b.n))
		wrapped := copy(slots, b.slots[b.first:])
		copy(slots[wrapped:], b.slots[:b.first])
		b.slots = slots
		b.first = 0
	}
	slot := b.at(b.n)
	slot.bytes = eventSize(e)
	slot.Event = Event(*e)
	b.n++
	b.bytes += slot.bytes
}

// drop forgets the oldest event, and returns its revision.
func (b *backlog) drop() (revision uint64) {
	slot := b.at(0)
	revision = slot.Revision
	b.first = (b.first + 1) & (len(b.slots) - 1)
	b.n--
	b.bytes -= slot.bytes
	*slot = sizedEvent{} // Readers have copies: the memory behind it can go.
	return revision
}
