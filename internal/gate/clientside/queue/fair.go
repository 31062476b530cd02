// SPDX-License-Identifier: Apache-2.0

package queue

import (
	"math"
	"slices"
	"time"
)

// lookahead is how many of a client's items Pop considers for a preferred one, and how often in a
// row it passes over the first.
const lookahead = 8

// fairQueue serves urgent items first, and then the client with the least load. Clients with the same
// load take turns. The zero value is empty. The caller synchronizes it.
type fairQueue[T comparable] struct {
	// Rank orders a client's items, the lowest first. If it is nil, all are equal.
	Rank func(T) int64
	// Arrival orders those of the same rank. If it is nil, they keep the order of Push.
	Arrival func(T) time.Time
	// Load returns how much a client is using now. If it is nil, all are equal.
	Load func(client any) int

	urgent line[T]
	// turns has the clients with items, the next one first. served is the last one that had a turn.
	turns  []*line[T]
	served *line[T]
	size   int
}

// line is one client's items, by rank and then the oldest first.
type line[T comparable] struct {
	client any
	items  []T
	// passed is how often the first item was passed over.
	passed int
}

func (q *fairQueue[T]) before(a, b T) bool { return q.Rank != nil && q.Rank(a) < q.Rank(b) }

// goesAhead reports whether a's place in its client's line is before that of b.
func (q *fairQueue[T]) goesAhead(a, b T) bool {
	cameEarlier := q.Arrival != nil && q.Arrival(a).Before(q.Arrival(b))
	return q.before(a, b) || (cameEarlier && !q.before(b, a))
}

// Ends yields the first and the last item of each client, and all urgent items.
func (q *fairQueue[T]) Ends(yield func(T) bool) {
	for _, l := range q.turns {
		if !yield(l.items[0]) || !yield(l.items[len(l.items)-1]) {
			return
		}
	}
	slices.Values(q.urgent.items)(yield)
}

// Len is the number of items.
func (q *fairQueue[T]) Len() int { return q.size }

// Clients is the number of clients that have items.
func (q *fairQueue[T]) Clients() int { return len(q.turns) }

// PushUrgent adds an item that goes before all clients.
func (q *fairQueue[T]) PushUrgent(item T) {
	q.urgent.items = append(q.urgent.items, item)
	q.size++
}

// Push adds an item of a client, which must be comparable. If the queue already has limit items, it
// drops the last item of the client with the most, and returns that. It may be the item itself.
func (q *fairQueue[T]) Push(client any, item T, limit int) (dropped T, full bool) {
	i := slices.IndexFunc(q.turns, func(l *line[T]) bool { return l.client == client })
	if i < 0 {
		if i = len(q.turns); i > 0 && q.turns[i-1] == q.served {
			i-- // that client has just had its turn
		}
		q.turns = slices.Insert(q.turns, i, &line[T]{client: client})
	}
	longest := q.turns[i]
	at := len(longest.items)
	for at > 0 && q.goesAhead(item, longest.items[at-1]) {
		at--
	}
	longest.items = slices.Insert(longest.items, at, item)
	q.size++
	if q.size <= limit {
		return dropped, false
	}
	for _, l := range q.turns {
		if len(l.items) > len(longest.items) {
			longest = l
		}
	}
	return q.take(longest, len(longest.items)-1), true
}

// Pop removes and returns the next item that is usable. Within a client's turn, it prefers an item
// among the first few for which preferred returns true.
func (q *fairQueue[T]) Pop(usable, preferred func(T) bool) (item T, ok bool) {
	if i := slices.IndexFunc(q.urgent.items, usable); i >= 0 {
		return q.take(&q.urgent, i), true
	}
	turn := q.nextTurn(usable)
	if turn < 0 {
		return item, false
	}

	l := q.turns[turn]
	i := slices.IndexFunc(l.items, usable)
	if i < 0 { // it has just become unusable
		return item, false
	}
	ahead := slices.IndexFunc(l.items[i:min(i+lookahead, len(l.items))], func(item T) bool {
		return preferred(item) && usable(item) && !q.before(l.items[i], item)
	})
	if ahead > 0 && l.passed < lookahead {
		i += ahead
		l.passed++
	} else {
		l.passed = 0
	}
	q.turns = append(slices.Delete(q.turns, turn, turn+1), l)
	q.served = l
	return q.take(l, i), true
}

// nextTurn returns the position in turns of the client to serve, or -1 if none has a usable item.
// By turns alone, a client with long requests would come to hold nearly all slots.
func (q *fairQueue[T]) nextTurn(usable func(T) bool) int {
	next := -1
	least := math.MaxInt
	for turn, l := range q.turns {
		load := 0
		if q.Load != nil {
			load = q.Load(l.client)
		}
		if load < least && slices.ContainsFunc(l.items, usable) {
			next = turn
			least = load
		}
	}
	return next
}

// Remove reports whether the item was in the queue.
func (q *fairQueue[T]) Remove(item T) bool {
	for _, l := range append([]*line[T]{&q.urgent}, q.turns...) {
		if i := slices.Index(l.items, item); i >= 0 {
			q.take(l, i)
			return true
		}
	}
	return false
}

func (q *fairQueue[T]) take(l *line[T], i int) T {
	item := l.items[i]
	l.items = slices.Delete(l.items, i, i+1)
	if len(l.items) == 0 {
		q.turns = slices.DeleteFunc(q.turns, func(other *line[T]) bool { return other == l })
	}
	q.size--
	return item
}
