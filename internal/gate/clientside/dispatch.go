// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// release frees a request's slot at a node. If the server has responded to the request, the next
// one gets the slot at once. Otherwise the server may have refused it as full, so release only
// polls the server, and the watcher dispatches with the new report.
func (p *pool) release(taken slot) {
	node := taken.node
	queue := &p.queue
	queue.mu.Lock()
	queue.count(node, taken.standing, -1)
	if taken.responded {
		queue.pace[node] = queue.pace[node].Add(time.Now())
	}
	anyWaiting := queue.waiting.Len() > 0
	queue.mu.Unlock()

	if !taken.responded {
		p.pollMember(node, queuedInterval, queuedInterval)
		return
	}
	if anyWaiting {
		p.dispatch()
	}
}

// dispatch gives slots to waiting requests, in several rounds.
func (p *pool) dispatch() {
	// The local server's plain report does not say how its load is shared between the gates.
	servers := p.servers()
	if i := p.localIndex(servers); i >= 0 {
		servers[i].Report = p.local.ReportTo(exchange.LocalGate)
	}
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	p.adjustReports(servers)

	// First, fill the free slots.
	anyTicket := func(*ticket) bool { return true }
	hasFreeSlot := func(s balance.Server) bool { return s.Running < s.Window }
	p.grant(servers, anyTicket, hasFreeSlot)

	// Then use the servers that have no window, and so no limit, and the full ones at which this
	// gate has less than its share.
	clients := max(1, p.queue.waiting.Clients())
	p.grant(servers, anyTicket, func(s balance.Server) bool {
		return s.Window == 0 || s.BelowShare(p.queue.sent[s.Node], clients, s.Window)
	})

	// Last, an urgent request may exceed a window, up to the ceiling, because the server's scheduler
	// knows priorities too.
	overtakes := p.queue.overtaking(servers)
	if overtakes == nil {
		return
	}
	for i := range servers {
		servers[i].Window = servers[i].Ceiling()
	}
	isUrgent := func(t *ticket) bool { return t.hurries && overtakes(t) }
	// One alone prefers a server that frees slots. Several need the slots of all servers.
	isOnlyUrgent := func(t *ticket) bool { return isUrgent(t) && !p.queue.hasUrgentSlots() }
	freesSlots := p.queue.turnoverTest()
	p.grant(servers, isOnlyUrgent, func(s balance.Server) bool { return hasFreeSlot(s) && freesSlots(s) })
	p.grant(servers, isUrgent, hasFreeSlot)

	// Ordinary requests that pass a batch leave the last slots to those with a higher priority.
	for i := range servers {
		servers[i].Window -= servers[i].Window / 8
	}
	p.grant(servers, overtakes, hasFreeSlot)
}

// grant is one round of dispatch. It gives slots to the waiting requests for which eligible is
// true, at the servers for which open is true, and adds them to the load in servers. The caller
// holds queue.mu.
func (p *pool) grant(servers []balance.Server, eligible func(*ticket) bool, open func(balance.Server) bool) {
	canGetSlot := func(t *ticket) bool {
		if !eligible(t) {
			return false
		}
		usable := p.usable(t.call, slices.Clone(servers))
		return slices.ContainsFunc(usable, open)
	}
	homeIsOpen := func(t *ticket) bool {
		isOpenHome := func(s balance.Server) bool { return s.Node == t.home && open(s) }
		return t.home == "" || slices.ContainsFunc(servers, isOpenHome)
	}

	clients := max(1, p.queue.waiting.Clients())
	for slices.ContainsFunc(servers, open) {
		// Take the next request that can get a slot, preferably one whose first choice is open.
		next, ok := p.queue.waiting.Pop(canGetSlot, homeIsOpen)
		if !ok {
			return
		}

		candidates := p.candidates(next.call, slices.Clone(servers))
		choices := only(candidates, open)
		if len(choices) == 0 {
			// Its servers have changed since canGetSlot. The zero value makes it choose again.
			next.granted <- balance.Server{}
			continue
		}
		server := choices[0]
		if next.call.balancing.Waited {
			// A server may keep refusing although it seems to have room. After a reload, it counts the
			// previous process's requests as this gate's own.
			server = next.call.balancing.leastRecentlyFull(choices)
		}
		if server.Window == 0 && next.call.balancing.Conversation != "" {
			// Without a window, the request will wait in a server's own queue. Choose the one that
			// the conversation prefers, unless that is overloaded.
			server = balance.Queue(choices, next.call.balancing.key)
		}

		p.queue.count(server.Node, next.standing, 1)
		servers[indexOfNode(servers, server.Node)].Running++
		next.clients = clients
		next.granted <- server
	}
}

// hasRoom reports whether one of the servers has a free slot that no request waits for. A server
// without a window always has one. It updates the reports in servers.
func (p *pool) hasRoom(servers []balance.Server) bool {
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	p.adjustReports(servers)
	if p.queue.waiting.Len() > 0 {
		return false
	}
	return slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Window == 0 || s.Running < s.Window })
}

// window returns the window that applies to this gate at a node, or 0 if none does.
func (p *pool) window(node string) int {
	servers := p.servers()
	i := indexOfNode(servers, node)
	if i < 0 {
		return 0
	}
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	p.adjustReports(servers)
	return servers[i].Window
}

// serversFor returns the servers with the loads and windows that apply to a request. It also notes
// the request's standing, and its client as one that competes for the pool.
func (p *pool) serversFor(call *call) []balance.Server {
	servers := p.servers()
	call.standing = p.standingOf(call, servers)
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	if !call.isSecondAttempt() && call.NeedsSlot() && call.Info.RunsModel {
		p.queue.clients.Note(call.standing.client, time.Now())
	}
	p.adjustReports(servers)
	return servers
}

// adjustReports brings the loads in the servers' reports up to date, and sets the windows that
// apply to this gate. The caller holds queue.mu.
func (p *pool) adjustReports(servers []balance.Server) {
	now := time.Now()
	competing := p.queue.clients.Several(now) || balance.AnyShared(servers)
	awaitsServers := p.isRecovering(now, len(servers))
	hasAdapters := balance.AnyMixed(servers)
	balance.LimitGuesses(servers)

	for i := range servers {
		server := &servers[i]

		// Replace this gate's part of the reported load, Own, with its current count. The local
		// server's report may lack Own, and then the count is only a lower bound for the load.
		sent := p.queue.sent[server.Node]
		ownIsKnown := server.Node != p.cfg.Node || server.Own > 0
		if ownIsKnown {
			server.Running += sent - server.Own
		} else {
			server.Running = max(server.Running, sent)
		}

		// A window of 0 means that requests do not wait at this gate. No window applies in a pool
		// with adapters. A learned one applies only while clients compete, or servers are about to
		// return: otherwise the server's own queue is as fair, and never leaves it idle.
		if server.Window == 0 || hasAdapters || (server.Learned && !competing && !awaitsServers) {
			server.Window = 0
			continue
		}
		server.Window += p.slotsInTransit(server, now)
	}
}

// slotsInTransit returns how many slots to add to a server's window for the network's delay. The
// caller holds queue.mu.
func (p *pool) slotsInTransit(server *balance.Server, now time.Time) int {
	// A slot is empty while its response and the next request are in transit.
	roundTrip := p.gates.RoundTrip(server.Node, p.group).Seconds()
	slots := p.queue.pace[server.Node].PerSecond(now) * 2 * roundTrip

	// A learned window without a capacity is still growing, because the server has no queue yet.
	// Each step of that growth takes round trips, so a distant server gets up to twice the window.
	if server.Learned && server.Capacity == 0 {
		delayShare := min(1, roundTrip/reportInterval.Seconds())
		slots = max(slots, float64(server.Window)*delayShare)
	}
	return int(slots)
}
