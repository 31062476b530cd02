// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"math"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
)

// standing is what decides a request's turn in a full pool.
type standing struct {
	// client is its queueKey.
	client any
	// rank is its priority, the lowest first.
	rank int64
	// yields is set if the client has asked for less than the default priority.
	yields bool
	// hurries is set if it has asked for more.
	hurries bool
}

// standingOf returns a request's standing, with its priority in the order of the pool's servers.
func (p *pool) standingOf(call *call, servers []balance.Server) standing {
	order := p.cfg.Cluster.Kind(p.group).Priority.Order
	for _, server := range servers {
		if server.PriorityOrder != nil {
			order = *server.PriorityOrder
			break
		}
	}
	rank := order.Rank(call.Info.Priority, call.Info.HasPriority)
	defaultRank := order.Rank(0, false)
	return standing{
		client:  call.queueKey(call.out, p.cfg),
		rank:    rank,
		yields:  rank > defaultRank,
		hurries: rank < defaultRank,
	}
}

// overtaking returns the test for the waiting requests that may enter a full server, or nil if all
// requests have the same priority. Such a request is more urgent than another one of this gate, or
// than one at the servers that yields. Clients choose their own priorities, so that lets none take
// more than its share of the slots. The caller holds mu, also while it uses the test.
func (q *queue) overtaking(servers []balance.Server) func(*ticket) bool {
	competitors := map[any]bool{}
	ordinary := map[any]bool{} // those with requests of the default priority
	var first, last int64 = math.MaxInt64, math.MinInt64
	note := func(s standing) {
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
		note(waiting.standing)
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
	return func(t *ticket) bool {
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
		withinShare := !contested || q.countAhead(t.standing) < share
		moreUrgent := t.rank < last || (someYield && !t.yields)
		return moreUrgent && withinShare
	}
}

// countAhead counts the slots that a client has for requests that are at least as urgent as one.
// The caller holds mu.
func (q *queue) countAhead(own standing) (count int) {
	for other, slots := range q.slots {
		if other.client == own.client && other.rank <= own.rank {
			count += slots
		}
	}
	return count
}

// countUnyielding counts the slots of requests with at least the default priority. The caller holds mu.
func (q *queue) countUnyielding() (count int) {
	for other, slots := range q.slots {
		if !other.yields {
			count += slots
		}
	}
	return count
}

// hasUrgentSlots reports whether a request with more than the default priority has a slot. The
// caller holds mu.
func (q *queue) hasUrgentSlots() bool {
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
func (q *queue) turnoverTest() func(balance.Server) bool {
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
