// SPDX-License-Identifier: Apache-2.0

package queue

import (
	"slices"

	"github.com/hastate/hastate/internal/gate/balance"
)

// Dispatch gives slots at the servers to waiting requests, in several rounds. It modifies the slice.
func (q *Queue) Dispatch(servers []balance.Server) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.adjustReports(servers)

	// First, fill the free slots.
	anyTicket := func(*Ticket) bool { return true }
	hasFreeSlot := func(s balance.Server) bool { return s.Running < s.Window }
	q.grant(servers, anyTicket, hasFreeSlot)

	// Then use the servers that have no window, and so no limit, and the full ones at which this
	// gate has less than its share.
	clients := max(1, q.waiting.Clients())
	q.grant(servers, anyTicket, func(s balance.Server) bool {
		return s.Window == 0 || s.BelowShare(q.sent[s.Node], clients, s.Window)
	})

	// Last, an urgent request may exceed a window, up to the ceiling, because the server's scheduler
	// knows priorities too.
	overtakes := q.overtaking(servers)
	if overtakes == nil {
		return
	}
	for i := range servers {
		servers[i].Window = servers[i].Ceiling()
	}
	q.grant(servers, overtakes, hasFreeSlot)
}

// grant is one round of Dispatch. It gives slots to the waiting requests for which eligible is
// true, at the servers for which open is true, and adds them to the load in servers. The caller
// holds mu.
func (q *Queue) grant(servers []balance.Server, eligible func(*Ticket) bool, open func(balance.Server) bool) {
	canGetSlot := func(t *Ticket) bool {
		if !eligible(t) {
			return false
		}
		usable := t.Request.Usable(slices.Clone(servers))
		return slices.ContainsFunc(usable, open)
	}
	homeIsOpen := func(t *Ticket) bool {
		isOpenHome := func(s balance.Server) bool { return s.Node == t.Home && open(s) }
		return t.Home == "" || slices.ContainsFunc(servers, isOpenHome)
	}

	clients := max(1, q.waiting.Clients())
	for slices.ContainsFunc(servers, open) {
		// Take the next request that can get a slot, preferably one whose first choice is open.
		next, ok := q.waiting.Pop(canGetSlot, homeIsOpen)
		if !ok {
			return
		}

		server, ok := next.Request.Best(slices.Clone(servers), open)
		if !ok {
			// Its servers have changed since canGetSlot. The zero value makes it choose again.
			next.Granted <- Grant{}
			continue
		}
		q.count(server.Node, next.Standing, 1)
		servers[balance.Index(servers, server.Node)].Running++
		next.Granted <- Grant{Server: server, Clients: clients}
	}
}
