// SPDX-License-Identifier: Apache-2.0

package queue

import (
	"math"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// Standing is what decides a request's turn in a full pool.
type Standing struct {
	// client identifies its client. Clients get equal shares.
	client any
	// rank is its priority, the lowest first.
	rank int64
	// yields is set if the client has asked for less than the default priority.
	yields bool
	// hurries is set if it has asked for more.
	hurries bool
}

// NewStanding returns the standing of a request. client identifies its client, and must be
// comparable. order is how the pool's servers order priorities.
func NewStanding(client any, info *reqinfo.Info, order kinds.PriorityOrder) Standing {
	rank := order.Rank(info.Priority, info.HasPriority)
	defaultRank := order.Rank(0, false)
	return Standing{
		client:  client,
		rank:    rank,
		yields:  rank > defaultRank,
		hurries: rank < defaultRank,
	}
}

// Yields reports whether the client has asked for less than the default priority.
func (s Standing) Yields() bool { return s.yields }

// overtaking returns the test for the waiting requests that may enter a full server, or nil if all
// requests have the same priority. Such a request is more urgent than another one of this gate, or
// than one at the servers that yields. Clients choose their own priorities, so that lets none take
// more than its share of the slots. The caller holds mu, also while it uses the test.
func (q *Queue) overtaking(servers []balance.Server) func(*Ticket) bool {
	competitors := map[any]bool{}
	ordinary := map[any]bool{} // those with requests of the default priority
	var first, last int64 = math.MaxInt64, math.MinInt64
	note := func(s Standing) {
		if !s.yields {
			competitors[s.client] = true
		}
		if !s.yields && !s.hurries {
			ordinary[s.client] = true
		}
		first = min(first, s.rank)
		last = max(last, s.rank)
	}
	for owner := range q.slots {
		note(owner)
	}
	for waiting := range q.waiting.Ends {
		note(waiting.Standing)
	}
	someYield := slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Yields })
	if first >= last && (!someYield || len(competitors) == 0) {
		return nil
	}

	slots := 0
	otherGates := false
	for _, server := range servers {
		slots += server.Window
		otherGates = otherGates || server.Others > 0
	}
	return func(t *Ticket) bool {
		// An ordinary request cannot delay a client that has only urgent ones.
		clients := len(competitors)
		isOrdinary := !t.yields && !t.hurries
		if isOrdinary {
			clients = len(ordinary)
		}
		// Nor does it take another's slot if only requests that yield make the pool full.
		hasOwnSlot := isOrdinary && q.countUnyielding() < slots
		contested := (clients > 1 && !hasOwnSlot) || otherGates
		share := max(1, slots/max(1, clients))
		withinShare := !contested || q.countAhead(t.Standing) < share
		moreUrgent := t.rank < last || (someYield && !t.yields)
		return moreUrgent && withinShare
	}
}

// countAhead counts the slots that a client has for requests that are at least as urgent as one.
// The caller holds mu.
func (q *Queue) countAhead(own Standing) (count int) {
	for other, slots := range q.slots {
		if other.client == own.client && other.rank <= own.rank {
			count += slots
		}
	}
	return count
}

// countUnyielding counts the slots of requests with at least the default priority. The caller holds mu.
func (q *Queue) countUnyielding() (count int) {
	for other, slots := range q.slots {
		if !other.yields {
			count += slots
		}
	}
	return count
}

// hasUrgentSlots reports whether a request with more than the default priority has a slot. The
// caller holds mu.
func (q *Queue) hasUrgentSlots() bool {
	for owner := range q.slots {
		if owner.hurries {
			return true
		}
	}
	return false
}

// turnoverTest returns a test that fails for a server whose requests end far less often than
// another's. Even the most urgent request waits there until one does. The caller holds mu, also while
// it uses the test.
func (q *Queue) turnoverTest() func(balance.Server) bool {
	const farLess = 8
	now := time.Now()
	fastest := 0.0
	for _, pace := range q.pace {
		fastest = max(fastest, pace.PerSecond(now))
	}
	return func(s balance.Server) bool {
		noneEndedLately := fastest < 1
		return noneEndedLately || farLess*q.pace[s.Node].PerSecond(now) >= fastest
	}
}
