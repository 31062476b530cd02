// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/clientside/queue"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

const (
	// maxGuesses is the number of refusals after which a request tries only servers that have
	// reported room.
	maxGuesses = 3
	// minCachedPrompt is the size of a request below which an even load is worth more than a cached
	// prompt.
	minCachedPrompt = 2 << 10
)

// The values of Request.choice.
const (
	choiceFirst    = "first"    // the request's first choice
	choiceOverflow = "overflow" // a later choice, because the first was full
	choiceQueued   = "queued"   // all servers were full
)

// Attempts is what a Request needs to know about its earlier and running attempts.
type Attempts interface {
	// Avoids reports whether a member of the pool has just failed the request.
	Avoids(node string) bool
	// HasFailed reports whether it has at any time.
	HasFailed(node string) bool
	// Failures returns the node of each target that has failed the request, in the pool or outside it.
	Failures() []string
	// OutputModel returns the model of the output that the client has, or false if it has none.
	OutputModel() (routing.Served, bool)
	// Rival returns the node of the running attempt that this request races, or false.
	Rival() (string, bool)
}

// Request is what a balanced request remembers between attempts. Only its own goroutine changes it.
type Request struct {
	// Placement is what the gate of the current server is told.
	protocol.Placement

	pool     *Pool
	exchange *exchange.Exchange
	// out is the request that each attempt starts from.
	out      *http.Request
	attempts Attempts
	// isHedge is set for a hedge.
	isHedge bool
	// key determines the order in which the request prefers the servers.
	key balance.Key
	// full are the nodes that have refused the request for lack of room, the latest last.
	full []string
	// choice says why the request has its current server.
	choice   string
	refusals refusals
	// standing is set when the request chooses a server.
	standing queue.Standing
	// slot is what its current attempt occupies.
	slot slot
}

// NewRequest returns the state of a client's request that any server of the pool may get.
func (p *Pool) NewRequest(request *exchange.Exchange, out *http.Request, attempts Attempts) *Request {
	r := &Request{pool: p, exchange: request, out: out, attempts: attempts}

	// The turns of a conversation prefer the same server, which may have their prompt cached. Other
	// requests get a random order.
	if !request.Info.Generates {
		_, _ = rand.Read(r.key[:]) // it never fails
		return r
	}
	r.key = request.Info.Conversation
	// Only a long prompt makes the request a conversation that is worth keeping on one server.
	if request.Length >= minCachedPrompt {
		r.Conversation = hex.EncodeToString(r.key[:8])
	}
	return r
}

// Fork returns the state of a hedge, which makes its own search for a slot.
func (r *Request) Fork(request *exchange.Exchange, attempts Attempts) *Request {
	hedge := &Request{
		Placement: r.Placement,
		pool:      r.pool,
		exchange:  request,
		out:       r.out,
		attempts:  attempts,
		isHedge:   true,
		key:       r.key,
		refusals:  r.refusals,
	}
	hedge.Waited = false
	return hedge
}

// Adopt takes over the placement and the slot of a hedge that has won its race.
func (r *Request) Adopt(hedge *Request) {
	r.Placement = hedge.Placement
	r.full = hedge.full
	r.choice = hedge.choice
	r.slot = hedge.slot
}

// Choice says why the request has its current server. It is a metric label.
func (r *Request) Choice() string { return r.choice }

// Choose returns the best server that has not refused or failed the request, and sets the placement.
// It reports false if there is none.
func (r *Request) Choose() (node string, ok bool) {
	r.pool.lastUsed.Store(time.Now().UnixNano())
	servers := r.candidates(r.currentServers())
	if len(servers) == 0 {
		return "", false
	}
	// If even the best server's gate is lost, a route with a fallback uses that instead.
	if r.exchange.Fallback != nil && r.pool.isLost(servers[0]) {
		return "", false
	}
	node = r.pick(servers, r.exchange.Balance)
	r.assign(node, servers)
	return node, true
}

// ChooseUnpolled places the request at a member of which there is no report yet. It reports false for
// any other node.
func (r *Request) ChooseUnpolled(node string) bool {
	if !slices.Contains(r.pool.members(), node) || r.pool.gates.Known(node, r.pool.group) {
		return false
	}
	r.Limit = 0
	r.choice = choiceFirst
	r.assign(node, nil)
	return true
}

// currentServers returns the servers with the loads and windows that apply to the request. It also
// notes the request's standing, and its client as one that competes for the pool.
func (r *Request) currentServers() []balance.Server {
	p := r.pool
	request := r.exchange
	servers := p.Servers()
	r.standing = queue.NewStanding(r.client(), &request.Info, p.priorityOrder(servers))
	if !r.isHedge && request.NeedsSlot() && request.Info.RunsModel {
		p.queue.Compete(r.standing, servers)
	} else {
		p.queue.Adjust(servers)
	}
	return servers
}

// client identifies the request's client. Clients get equal shares of a full pool.
func (r *Request) client() any {
	switch request := r.exchange; {
	case request.Client != nil:
		return request.Client.ID()
	case request.KeyName != "":
		return request.KeyName
	default:
		const fromGate = false
		return clientlimit.Address(r.out, r.pool.cfg.TrustedProxies, fromGate)
	}
}

// priorityOrder returns the order in which the pool's servers take priorities.
func (p *Pool) priorityOrder(servers []balance.Server) kinds.PriorityOrder {
	for _, server := range servers {
		if server.PriorityOrder != nil {
			return *server.PriorityOrder
		}
	}
	return p.cfg.Cluster.Kind(p.group).Priority.Order
}

// assign completes the placement at a node. servers are the request's candidates, the best first.
func (r *Request) assign(node string, servers []balance.Server) {
	// The server's gate refuses the request if the server has another model by now.
	r.Model = r.pool.cfg.Cluster.Model(r.pool.group, node)
	r.Weights = r.pool.expectedWeights(node, r.exchange.Info.ModelName)
	// The members of a large pool are polled rarely, so their responses must report the load.
	r.WantsLoad = len(servers) > smallPool

	// The best of the other servers is the one whose cache is worth warming.
	r.Second = ""
	for _, server := range servers {
		if server.Node != node {
			r.Second = server.Node
			break
		}
	}
}

// NoteLoad updates the report of another node's server with load, a value of protocol.HeaderLoad, if
// the request has asked for that.
func (r *Request) NoteLoad(node, load string) {
	if !r.WantsLoad {
		return
	}
	var running, own int
	if _, err := fmt.Sscan(load, &running, &own); err == nil {
		r.pool.gates.SetLoad(node, r.pool.group, running, own)
	}
}

// pick returns the first of the ordered servers that may have room, and sets Limit and choice. If
// all are full, it returns the first one, and choice is choiceQueued. mode is Policy.Balance.
func (r *Request) pick(servers []balance.Server, mode string) string {
	r.choice = choiceFirst
	for i, server := range servers {
		r.Limit = r.limitAt(server, servers, mode)
		// A conversation always asks its first choice, which may have its prompt cached.
		isHome := i == 0 && r.Conversation != ""
		if !slices.Contains(r.full, server.Node) && (isHome || r.mayFit(server)) {
			return server.Node
		}
		r.choice = choiceOverflow
	}
	r.Limit = 0
	r.choice = choiceQueued
	return servers[0].Node
}

// limitAt returns the number of running requests at which a server should refuse this one, or 0 for
// no limit.
func (r *Request) limitAt(server balance.Server, all []balance.Server, mode string) int {
	var limit int
	switch {
	case mode != exchange.BalanceSpread:
		// Requests spill over only when a server is at its capacity.
		limit = server.Capacity
	case r.Conversation != "":
		limit = balance.Limit(all, server)
	case server.Shared && len(r.full) == 0 && server.Running < server.Slots:
		// Another gate may have taken the last slot since the report.
		limit = server.Slots
	default:
		// Any other request needs no limit: it tries the least loaded server first, so the next
		// one would be no better.
	}

	// The server's window, if it has one, caps the limit.
	if server.Window > 0 && (limit == 0 || server.Window < limit) {
		return server.Window
	}
	return limit
}

// mayFit reports whether a server may have room below r.Limit.
func (r *Request) mayFit(server balance.Server) bool {
	if r.Limit == 0 || server.Running < r.Limit {
		return true
	}
	// The report says that the server is full, but it is a moment old. Try the server anyway if one
	// finished request would have made room, or if the request is a conversation.
	worthGuessing := server.Running == r.Limit || r.Conversation != ""
	return worthGuessing && len(r.full) < maxGuesses
}

// NoteFull records that a node has refused the request for lack of room.
func (r *Request) NoteFull(node string) {
	others := slices.DeleteFunc(r.full, func(other string) bool { return other == node })
	r.full = slices.Concat(others, []string{node})
}

// leastRecentlyFull returns the first of the servers that has not refused the request, or else the one
// whose refusal is the oldest.
func (r *Request) leastRecentlyFull(servers []balance.Server) balance.Server {
	return slices.MinFunc(servers, func(a, b balance.Server) int {
		return slices.Index(r.full, a.Node) - slices.Index(r.full, b.Node)
	})
}

// CheckLeased returns why a balanced request should wait for the pool instead of going to the
// primary, or nil. node is the primary, and epoch its lease. Under the lease, the request could not be
// raced, and no capacity would apply.
func (r *Request) CheckLeased(node string, epoch uint64) *protocol.Failure {
	p := r.pool
	// A spare may become the primary before its first report. Only held and refused requests wait for that.
	isRetry := r.exchange.Result.Retries > 0 || len(r.full) > 0
	awaitsFirstReport := isRetry && node != p.cfg.Node && !p.gates.Known(node, p.group)
	if p.mayHaveReturned(node, epoch) || awaitsFirstReport {
		p.pollMember(node, 0, 0)
		return protocol.NoPrimary()
	}
	if p.avoidedWhileOthersWork(node) {
		return protocol.Unavailable(exchange.ErrStalled.Error())
	}
	if p.Silent(node) && slices.ContainsFunc(p.Servers(), p.isWorking) {
		return protocol.Unavailable(exchange.ErrUnresponsive.Error())
	}
	// A member that is out of service now may be back when this one hangs.
	hasOthers := len(p.members()) > 1 || p.cfg.Cluster.Primary(p.group).HasSpare
	if r.attempts.Avoids(node) && p.Report(node).Accepting && hasOthers {
		return protocol.Unavailable("all model servers have just failed the request")
	}
	return nil
}
