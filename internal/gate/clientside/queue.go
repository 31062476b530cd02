// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/fairqueue"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// queueCheck is how often a queued request checks that some server could still take it.
const queueCheck = time.Second

// queue holds a pool's requests while all servers are full. Each gate has its own, and the servers'
// gates share their capacity between them: see balance.Report.BelowShare.
type queue struct {
	// mu guards the fields below.
	mu      sync.Mutex
	waiting fairqueue.Queue[*ticket]
	// sent counts this gate's requests at each node, from the moment that they are given a slot.
	sent map[string]int
	// slots counts the same requests by their standing.
	slots map[standing]int
	// byClient counts them by their client.
	byClient map[any]int
	// pace is the recent rate of this gate's responses from each node.
	pace map[string]balance.Rate
	// clients tracks whether several clients of this gate compete for the pool.
	clients balance.Clients
}

func newQueue() queue {
	byClient := map[any]int{}
	return queue{
		sent:     map[string]int{},
		slots:    map[standing]int{},
		byClient: byClient,
		pace:     map[string]balance.Rate{},
		waiting: fairqueue.Queue[*ticket]{
			Rank: func(t *ticket) int64 { return t.rank },
			// Requests that have waited for the same event, such as their key's name, come in any order.
			Arrival: func(t *ticket) time.Time { return t.call.Began },
			Load:    func(client any) int { return byClient[client] },
		},
	}
}

// count changes the number of slots that a client has at a node. The caller holds mu.
func (q *queue) count(node string, owner standing, change int) {
	addCount(q.sent, node, change)
	addCount(q.slots, owner, change)
	addCount(q.byClient, owner.client, change)
}

// addCount changes an entry, and removes it at 0.
func addCount[K comparable](counts map[K]int, key K, change int) {
	counts[key] += change
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// length returns the number of waiting requests.
func (q *queue) length() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Len()
}

// remove takes a ticket out of the queue. It reports false if the ticket was granted or dropped.
func (q *queue) remove(ticket *ticket) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waiting.Remove(ticket)
}

// ticket is a request in the queue.
type ticket struct {
	// call changes only under queue.mu while it waits, so the goroutine that grants slots may read it.
	call *call
	// home is a conversation's first choice, which may have its prompt cached. It is empty for other
	// requests, which gain nothing by waiting for a certain server.
	home string
	standing
	// clients is how many clients were waiting when it was granted.
	clients int
	// granted receives the server that has a slot for the request, or the zero value if it must
	// choose again. It is closed if the queue drops the request.
	granted chan balance.Server
}

// slot is a request's part of queue.sent. The zero value is none.
type slot struct {
	pool     *pool
	node     string
	standing standing
	// responded is set once the server has responded to the request.
	responded bool
}

// nextTarget returns the target of a client's next attempt. It waits while the request's pool is
// full.
func (g *Gate) nextTarget(call *call, out *http.Request) (target, *protocol.Failure) {
	if dest, failure, decided := call.adoptSecond(); decided {
		return dest, failure
	}

	ctx := out.Context()
	pool := g.pools[call.Group]
	for {
		dest, failure := g.choose(call)
		needsSlot := failure == nil && dest.balanced && call.NeedsSlot()
		if !needsSlot {
			return dest, failure
		}
		if pool.takeSlotIfFree(call, dest) {
			return dest, nil
		}

		server, failure := pool.awaitSlot(call, out)
		granted := server.Node != ""
		switch {
		case ctx.Err() != nil && !granted:
			return target{}, unavailable(context.Cause(ctx).Error())
		case failure != nil:
			if failure.Status == http.StatusTooManyRequests {
				return target{}, call.Reject("queue", failure)
			}
			failure.Final = true
			return target{}, failure
		case granted:
			return g.occupy(call, pool, server), nil
		}
		// The pool cannot take the request anymore, but the primary or a fallback target may.
	}
}

// takeSlotIfFree takes the slot that chooseBalanced has found. It reports false if the request
// must queue instead.
func (p *pool) takeSlotIfFree(call *call, dest target) bool {
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()

	othersWait := p.queue.waiting.Len() > 0
	allFull := call.balancing.choice == choiceQueued
	// A request that has waited is back here only if it got no response at its granted slot.
	lostGrantedSlot := call.balancing.Waited
	if othersWait || allFull || lostGrantedSlot {
		return false
	}
	node := dest.name(p.cfg.Node)
	call.slot = slot{pool: p, node: node, standing: call.standing}
	p.queue.count(node, call.standing, 1)
	return true
}

// occupy takes the slot that awaitSlot has returned, and returns its target.
func (g *Gate) occupy(call *call, pool *pool, server balance.Server) target {
	call.slot = slot{pool: pool, node: server.Node, standing: call.standing}
	call.balancing.Limit = server.Window
	call.balancing.choice = choiceQueued
	call.balancing.Waited = true
	return g.assign(call, server.Node, pool.candidates(call, pool.servers()))
}

// awaitSlot queues a request, and returns the server that has a slot for it. It returns neither a
// server nor a failure if the client has left, or if no server of the pool can take the request
// anymore.
func (p *pool) awaitSlot(call *call, out *http.Request) (balance.Server, *protocol.Failure) {
	began := time.Now()
	ticket := p.newTicket(call)

	// A request that has had its turn before goes ahead of the new ones. If its granted slot has
	// just proved unusable, the reports are outdated, so leave the dispatch to the watcher.
	lostGrantedSlot := call.balancing.Waited
	urgent := lostGrantedSlot || call.Result.Retries > 0 || call.resuming() || call.isSecondAttempt()
	p.enqueue(ticket, urgent)
	if !lostGrantedSlot {
		p.dispatch()
	}
	defer func() {
		call.Result.Queued += time.Since(began)
		call.history.noteWait(time.Since(began))
	}()

	check := time.NewTicker(queueCheck)
	defer check.Stop()
	for {
		var failure *protocol.Failure
		select {
		case server, ok := <-ticket.granted:
			if !ok { // the queue has dropped the request
				return balance.Server{}, &protocol.Failure{
					Status:     http.StatusTooManyRequests,
					Final:      true,
					RetryAfter: time.Second,
					Reason:     "all model servers are full, and so is the gate's queue",
				}
			}
			call.balancing.Clients = ticket.clients
			return server, nil
		case <-check.C:
			var stay bool
			stay, failure = p.checkQueued(call)
			if stay {
				continue
			}
		case <-out.Context().Done():
		}

		// Leave the queue. If the ticket was granted or dropped meanwhile, receive that instead.
		if p.queue.remove(ticket) {
			return balance.Server{}, failure
		}
	}
}

// newTicket returns the ticket with which a request waits in the queue.
func (p *pool) newTicket(call *call) *ticket {
	ticket := &ticket{call: call, standing: call.standing, granted: make(chan balance.Server, 1)}
	if call.balancing.Conversation == "" {
		return ticket
	}
	if servers := p.candidates(call, p.servers()); len(servers) > 0 {
		ticket.home = servers[0].Node
	}
	return ticket
}

// checkQueued reports whether a request should stay in the queue. If not, it returns the failure
// that ends the request, or nil if the request should choose a target again.
func (p *pool) checkQueued(call *call) (stay bool, _ *protocol.Failure) {
	call.gate.extendHoldIfStarting(call)
	p.forgetRefusals(call)
	servers := p.candidates(call, p.servers())
	if slices.ContainsFunc(servers, func(s balance.Server) bool { return !p.isLost(s) }) {
		return true, nil
	}

	// No server that could take the request can be reached. A client's request that has had no
	// attempt yet may move to newer routes.
	mayStartOver := call.attempt == nil && !call.isSecondAttempt()
	if rerouted := call.Rerouted(); rerouted != nil && mayStartOver {
		return false, rerouted
	}
	if len(servers) == 0 || call.Fallback != nil {
		return false, nil // the primary or a fallback target may take it
	}

	// It has nowhere else to go, so it keeps its turn through a network dropout, for the hold time.
	call.budget.Hold(queueCheck)
	if call.budget.State().Held < p.cfg.Limits.HoldTime {
		return true, nil
	}
	return false, call.gate.holdTimeout(call, unavailable("no server's gate can be reached"))
}

// forgetRefusals lets a queued request use the servers again that gave it errors, once they have all
// left the pool. They come back restarted.
func (p *pool) forgetRefusals(call *call) {
	inPool := func(node string) bool { return slices.Contains(p.members(), node) && p.report(node).Accepting }
	if len(call.refusals.nodes) == 0 || slices.ContainsFunc(call.refusals.nodes, inPool) {
		return
	}
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	call.refusals.nodes = nil
	call.refusals.serverError = false
}

// queueKey identifies the request's client. Clients get equal shares of a full pool.
func (c *call) queueKey(req *http.Request, cfg *exchange.Config) any {
	switch {
	case c.Client != nil:
		return c.Client.ID()
	case c.KeyName != "":
		return c.KeyName
	default:
		const fromGate = false
		return clientlimit.Address(req, cfg.TrustedProxies, fromGate)
	}
}

// enqueue adds a ticket to the queue. An urgent ticket goes first, and is never refused. Any other
// makes a full queue drop the last ticket of the client with the most, which may be this one.
func (p *pool) enqueue(ticket *ticket, urgent bool) {
	p.queue.mu.Lock()
	defer p.queue.mu.Unlock()
	if urgent {
		p.queue.waiting.PushUrgent(ticket)
		return
	}
	dropped, full := p.queue.waiting.Push(ticket.client, ticket, p.cfg.Limits.Held)
	if full {
		close(dropped.granted)
	}
}
