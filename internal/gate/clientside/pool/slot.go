// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/queue"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// QueueCheck is how often a queued request checks that some server could still take it.
const QueueCheck = time.Second

// slot is a request's part of a server's window. The zero value is none.
type slot struct {
	node     string
	standing queue.Standing
	// responded is set once the server has responded to the request.
	responded bool
}

// TakeSlot takes the slot that Choose has found at a node. It reports false if the request must
// queue instead.
func (r *Request) TakeSlot(node string) bool {
	allFull := r.choice == choiceQueued
	// A request that has waited is back here only if it got no response at its granted slot.
	lostGrantedSlot := r.Waited
	if allFull || lostGrantedSlot || !r.pool.queue.Take(node, r.standing) {
		return false
	}
	r.slot = slot{node: node, standing: r.standing}
	return true
}

// Outlook says whether a queued request can expect a slot.
type Outlook int

const (
	// Reachable means that a server which could take the request can be reached.
	Reachable Outlook = iota
	// Unreachable means that the gates of all such servers are lost.
	Unreachable
	// NoServer means that there is no such server.
	NoServer
)

// Patience is called at each QueueCheck, and reports whether a request stays in the queue. If not,
// it returns the failure that ends the request, or nil if the request should choose again.
type Patience func(Outlook) (stay bool, _ *protocol.Failure)

// AwaitSlot queues the request, and returns the node at which it then has a slot and a placement. An
// urgent request goes ahead of the new ones. There is neither a node nor a failure if ctx has ended, or
// if the request should choose again.
func (r *Request) AwaitSlot(ctx context.Context, urgent bool, patience Patience) (node string, _ *protocol.Failure) {
	// A request that has had its turn before is urgent too. If its granted slot has just proved
	// unusable, the reports are outdated, so leave the dispatch to the watcher.
	lostGrantedSlot := r.Waited
	ticket := r.newTicket()
	r.pool.queue.Push(ticket, urgent || lostGrantedSlot)
	if !lostGrantedSlot {
		r.pool.dispatch()
	}

	check := time.NewTicker(QueueCheck)
	defer check.Stop()
	for {
		var failure *protocol.Failure
		select {
		case grant, ok := <-ticket.Granted:
			if !ok { // the queue has dropped the request
				return "", &protocol.Failure{
					Status:     http.StatusTooManyRequests,
					Final:      true,
					RetryAfter: time.Second,
					Reason:     "all model servers are full, and so is the gate's queue",
				}
			}
			r.occupy(grant)
			return grant.Server.Node, nil
		case <-check.C:
			var stay bool
			stay, failure = patience(r.outlook())
			if stay {
				continue
			}
		case <-ctx.Done():
		}

		// Leave the queue. If the ticket was granted or dropped meanwhile, receive that instead.
		if r.pool.queue.Remove(ticket) {
			return "", failure
		}
	}
}

// newTicket returns the ticket with which the request waits in the queue.
func (r *Request) newTicket() *queue.Ticket {
	ticket := &queue.Ticket{
		Request:  r,
		Standing: r.standing,
		Began:    r.exchange.Began,
		Granted:  make(chan queue.Grant, 1),
	}
	if r.Conversation == "" {
		return ticket
	}
	if servers := r.candidates(r.pool.Servers()); len(servers) > 0 {
		ticket.Home = servers[0].Node
	}
	return ticket
}

// outlook examines the servers that could take a queued request.
func (r *Request) outlook() Outlook {
	r.forgetRefusals()
	servers := r.candidates(r.pool.Servers())
	switch {
	case len(servers) == 0:
		return NoServer
	case slices.ContainsFunc(servers, func(s balance.Server) bool { return !r.pool.isLost(s) }):
		return Reachable
	default:
		return Unreachable
	}
}

// Best implements queue.Request.
func (r *Request) Best(servers []balance.Server, open func(balance.Server) bool) (balance.Server, bool) {
	choices := only(r.candidates(servers), open)
	if len(choices) == 0 {
		return balance.Server{}, false
	}

	server := choices[0]
	if r.Waited {
		// A server may keep refusing although it seems to have room. After a reload, it counts the
		// previous process's requests as this gate's own.
		server = r.leastRecentlyFull(choices)
	}
	if server.Window == 0 && r.Conversation != "" {
		// Without a window, the request will wait in a server's own queue. Choose the one that the
		// conversation prefers, unless that is overloaded.
		server = balance.Queue(choices, r.key)
	}
	return server, true
}

// occupy takes the slot that the queue has granted, if there is one.
func (r *Request) occupy(grant queue.Grant) {
	r.Clients = grant.Clients
	server := grant.Server
	if server.Node == "" {
		return
	}
	r.slot = slot{node: server.Node, standing: r.standing}
	r.Limit = server.Window
	r.choice = choiceQueued
	r.Waited = true
	r.assign(server.Node, r.candidates(r.pool.Servers()))
}

// Responded records that the server has responded. If the stream moves later, the search for a slot
// begins anew.
func (r *Request) Responded() {
	r.full = nil
	r.Waited = false
	r.slot.responded = true
}

// Release frees the request's slot, if it has one. If the server has responded to the request, the
// next one gets the slot at once. Otherwise the server may have refused it as full, so Release only
// polls the server, and the watcher dispatches with the new report.
func (r *Request) Release() {
	taken := r.slot
	if taken.node == "" {
		return
	}
	r.slot = slot{}

	anyWaiting := r.pool.queue.Release(taken.node, taken.standing, taken.responded)
	switch {
	case !taken.responded:
		r.pool.pollMember(taken.node, queuedInterval, queuedInterval)
	case anyWaiting:
		r.pool.dispatch()
	}
}

// dispatch gives free slots to waiting requests.
func (p *Pool) dispatch() {
	// The local server's plain report does not say how its load is shared between the gates.
	servers := p.Servers()
	if i := p.localIndex(servers); i >= 0 {
		servers[i].Report = p.local.ReportTo(exchange.LocalGate)
	}
	p.queue.Dispatch(servers)
}

// Queued returns how many requests wait for a slot.
func (p *Pool) Queued() int { return p.queue.Len() }

// HasRoom reports whether one of the servers has a free slot that no request waits for. It updates
// their reports.
func (p *Pool) HasRoom(servers []balance.Server) bool { return p.queue.HasRoom(servers) }

// Window returns the window that applies to this gate at a node, or 0 if none does.
func (p *Pool) Window(node string) int {
	servers := p.Servers()
	i := balance.Index(servers, node)
	if i < 0 {
		return 0
	}
	p.queue.Adjust(servers)
	return servers[i].Window
}
