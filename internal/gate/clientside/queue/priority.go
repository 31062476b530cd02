// SPDX-License-Identifier: Apache-2.0

package queue

import (
	"math"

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
}

// NewStanding returns the standing of a request. client identifies its client, and must be
// comparable. order is how the pool's servers order priorities.
func NewStanding(client any, info *reqinfo.Info, order kinds.PriorityOrder) Standing {
	rank := order.Rank(info.Priority, info.HasPriority)
	return Standing{client: client, rank: rank}
}

// overtaking returns the test for the waiting requests that may enter a full server, or nil if all
// requests have the same priority. Such a request is more urgent than another one of this gate.
// Clients choose their own priorities, so that lets none take more than its share of the slots. The
// caller holds mu, also while it uses the test.
func (q *Queue) overtaking(servers []balance.Server) func(*Ticket) bool {
	clients := map[any]bool{}
	var first, last int64 = math.MaxInt64, math.MinInt64
	note := func(s Standing) {
		clients[s.client] = true
		first = min(first, s.rank)
		last = max(last, s.rank)
	}
	for owner := range q.slots {
		note(owner)
	}
	for waiting := range q.waiting.Ends {
		note(waiting.Standing)
	}
	if first >= last {
		return nil
	}

	slots := 0
	contested := len(clients) > 1
	for _, server := range servers {
		slots += server.Window
		contested = contested || server.Others > 0
	}
	share := max(1, slots/len(clients))
	return func(t *Ticket) bool {
		withinShare := !contested || q.countAhead(t.Standing) < share
		return t.rank < last && withinShare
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
