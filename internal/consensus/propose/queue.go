// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"context"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
)

// queue holds items that nobody has sent yet, first in first out, bounded in
// number and bytes. Those of leases have a line of their own: a lease is over long before
// the end of a queue that is full of sessions.
type queue struct {
	name     string
	maxItems int
	maxBytes int
	// ready has room for one token: as many items wait as were called for. Never closed.
	ready chan struct{}
	// leased has room for one token: an item of a lease came. Never closed.
	leased chan struct{}

	// mu guards the fields below.
	mu     sync.Mutex
	items  []*item
	leases []*item
	// bytes is the size of both.
	bytes int
	// urgent is how many of the leases are urgent.
	urgent int
	// called is the number of items at which ready is signaled.
	called int
	// calledBytes is the size at which it is.
	calledBytes int
	closed      bool
}

func newQueue(name string, maxItems, maxBytes int) *queue {
	return &queue{
		name:     name,
		maxItems: maxItems,
		maxBytes: maxBytes,
		ready:    make(chan struct{}, 1),
		leased:   make(chan struct{}, 1),
		called:   1,
	}
}

// call makes ready tell when there are so many items, or so many bytes of them.
func (q *queue) call(items, bytes int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.called = items
	q.calledBytes = bytes
	select {
	case <-q.ready: // It told of what was called for before.
	default:
	}
	q.nudge()
}

func (q *queue) waiting() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.items) + len(q.leases)
}

// push adds an item, or says at once that there is no room. Sessions leave that of leases alone.
func (q *queue) push(it *item) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	line := &q.items
	if it.lease {
		line = &q.leases
	}
	switch {
	case q.closed:
		return notBegun(errQueueClosed)
	case len(*line) >= q.maxItems:
		return &hastate.LimitError{
			Limit:   q.name + "_commands",
			Maximum: uint64(q.maxItems),
			Actual:  uint64(len(*line)) + 1,
		}
	case q.bytes+it.size > q.maxBytes && !it.lease:
		return &hastate.LimitError{
			Limit:   q.name + "_bytes",
			Maximum: uint64(q.maxBytes),
			Actual:  uint64(q.bytes + it.size),
		}
	}
	q.add(it, 1)
	*line = append(*line, it)
	q.nudge()
	if it.lease {
		retry.Wake(q.leased)
	}
	return nil
}

// add counts an item, or with -1 one that leaves. Called with mu held.
func (q *queue) add(it *item, n int) {
	q.bytes += n * it.size
	if it.urgent {
		q.urgent += n
	}
}

// again makes ready tell if enough is waiting still.
func (q *queue) again() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.nudge()
}

// nudge is called with mu held.
func (q *queue) nudge() {
	if n := len(q.items) + len(q.leases); n > 0 && (n >= q.called || q.bytes >= q.calledBytes || q.urgent > 0) {
		retry.Wake(q.ready)
	}
}

// pop claims items for sending: at most maxItems, maxBytes and maxWork. Those of leases have the
// first claim to the room, and stand at the end: what the holder of a lease wrote before it gave
// that up still counts, if it goes into the same entry. Items that were given up are dropped.
func (q *queue) pop(maxItems, maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()
	leases, size := q.claim(&q.leases, maxItems, maxBytes) // They have no work.
	var items []*item
	if room := maxItems - len(leases); room > 0 {
		items, _ = q.claim(&q.items, room, maxBytes-size)
	}
	q.nudge()
	return append(items, leases...)
}

// popLeases is pop for those alone.
func (q *queue) popLeases(maxItems, maxBytes int) []*item {
	q.mu.Lock()
	defer q.mu.Unlock()
	leases, _ := q.claim(&q.leases, maxItems, maxBytes)
	return leases
}

// claim takes items from the front of a line, and returns how many bytes they have. Called with mu
// held.
func (q *queue) claim(line *[]*item, maxItems, maxBytes int) (out []*item, size int) {
	n, work := 0, 0
	for _, it := range *line {
		if len(out) == maxItems || size+it.size > maxBytes || (len(out) > 0 && work+it.work > maxWork) {
			break
		}
		n++
		q.add(it, -1)
		if it.take() {
			out = append(out, it)
			size += it.size
			work += it.work
		}
	}
	clear((*line)[:n])
	*line = (*line)[n:]
	if len(*line) == 0 {
		*line = nil
	}
	return out, size
}

// expire gives up the items whose deadline has passed and drops those that were
// given up, so that they do not take room while nothing can be sent.
func (q *queue) expire(now time.Time) {
	var late []*item
	q.mu.Lock()
	for _, line := range []*[]*item{&q.items, &q.leases} {
		kept := (*line)[:0]
		for _, it := range *line {
			switch {
			case it.over():
				q.add(it, -1)
			case now.After(it.deadline):
				q.add(it, -1)
				late = append(late, it)
			default:
				kept = append(kept, it)
			}
		}
		clear((*line)[len(kept):])
		*line = kept
	}
	q.mu.Unlock()
	for _, it := range late {
		it.giveUp(context.DeadlineExceeded)
	}
}

// drain ends all queued items; none of them was sent.
func (q *queue) drain(err error) {
	q.mu.Lock()
	items := append(q.items, q.leases...)
	q.items = nil
	q.leases = nil
	q.bytes = 0
	q.urgent = 0
	q.mu.Unlock()
	finishAll(items, err)
}

// close ends all queued items and refuses further ones.
func (q *queue) close() {
	q.mu.Lock()
	q.closed = true
	q.mu.Unlock()
	q.drain(notBegun(errQueueClosed))
}
