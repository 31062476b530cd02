// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"crypto/rand"
	"encoding/hex"
	"net/http"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

const (
	// maxGuesses is the number of refusals after which a request tries only servers that have
	// reported room.
	maxGuesses = 3
	// minCachedPrompt is the size of a request below which an even load is worth more than a cached
	// prompt.
	minCachedPrompt = 2 << 10
)

// The values of balanceState.choice.
const (
	choiceFirst    = "first"    // the request's first choice
	choiceOverflow = "overflow" // a later choice, because the first was full
	choiceQueued   = "queued"   // all servers were full
)

// balanceState is what a balanced request remembers between attempts.
type balanceState struct {
	// Placement is what the gate of the current target is told.
	protocol.Placement
	// key determines the order in which the request prefers the servers.
	key balance.Key
	// full are the nodes that have refused the request for lack of room, the latest last.
	full []string
	// choice says why the request has its current target. It is a metric label.
	choice string
}

// allowBalancing lets a client's request go to any server of its pool, and sets the key that orders
// the servers for it.
func (g *Gate) allowBalancing(call *call) {
	// A response that may be stored must be on the primary, where the next turn looks for it.
	if call.Info.MayStore && g.MayStore(call.Group) {
		return
	}
	state := &balanceState{}
	call.Idempotent = true
	call.balancing = state
	if call.alternatives == nil {
		call.alternatives = &alternatives{}
	}

	// The turns of a conversation prefer the same server, which may have their prompt cached. Other
	// requests get a random order.
	if !call.Info.Generates {
		_, _ = rand.Read(state.key[:]) // it never fails
		return
	}
	state.key = call.Info.Conversation
	// Only a long prompt makes the request a conversation that is worth keeping on one server.
	if call.Length >= minCachedPrompt {
		state.Conversation = hex.EncodeToString(state.key[:8])
	}
}

// chooseBalanced returns the best server that has not refused or failed the request, and sets its
// placement. It reports false if there is none.
func (g *Gate) chooseBalanced(call *call) (target, bool) {
	pool := g.pools[call.Group]
	pool.lastUsed.Store(time.Now().UnixNano())
	servers := pool.candidates(call, pool.serversFor(call))
	if len(servers) == 0 {
		return target{}, false
	}
	// If even the best server's gate is lost, a route with a fallback uses that instead.
	if call.Fallback != nil && pool.isLost(servers[0]) {
		return target{}, false
	}
	node := call.balancing.pick(servers, call.Balance)
	return g.assign(call, node, servers), true
}

// assign completes a request's placement at a node, and returns the target. servers are the
// request's candidates, the best first.
func (g *Gate) assign(call *call, node string, servers []balance.Server) target {
	state := call.balancing
	// The server's gate refuses the request if the server has another version by now.
	state.Model = g.cfg.Cluster.Model(call.Group, node)
	// The members of a large pool are polled rarely, so their responses must report the load.
	state.WantsLoad = len(servers) > smallPool
	state.Yields = call.standing.yields

	// The best of the other servers is the one whose cache is worth warming.
	state.Second = ""
	for _, server := range servers {
		if server.Node != node {
			state.Second = server.Node
			break
		}
	}
	return g.pools[call.Group].target(node)
}

// prepareContinuation gives req its body, which takes several round trips. If the server's window
// grows meanwhile, so does the request's limit. A refusal would put it behind requests that came later.
func (g *Gate) prepareContinuation(call *call, dest target, req *http.Request) *protocol.Failure {
	if !dest.balanced || dest.local != nil {
		return call.stream.prepare(dest, req)
	}

	pool := g.pools[call.Group]
	before := pool.window(dest.node)
	failure := call.stream.prepare(dest, req)
	if state := call.balancing; before > 0 && state.Limit >= before {
		state.Limit += max(0, pool.window(dest.node)-before)
		req.Header.Set(protocol.HeaderBalance, state.Encode(g.cfg.Node))
	}
	return failure
}

// pick returns the first of the ordered servers that may have room, and sets Limit and choice. If
// all are full, it returns the first one, and choice is choiceQueued. mode is Policy.Balance.
func (s *balanceState) pick(servers []balance.Server, mode string) string {
	s.choice = choiceFirst
	for i, server := range servers {
		s.Limit = s.limitAt(server, servers, mode)
		// A conversation always asks its first choice, which may have its prompt cached.
		isHome := i == 0 && s.Conversation != ""
		if !slices.Contains(s.full, server.Node) && (isHome || s.mayFit(server)) {
			return server.Node
		}
		s.choice = choiceOverflow
	}
	s.Limit = 0
	s.choice = choiceQueued
	return servers[0].Node
}

// limitAt returns the number of running requests at which a server should refuse this one, or 0 for
// no limit.
func (s *balanceState) limitAt(server balance.Server, all []balance.Server, mode string) int {
	var limit int
	switch {
	case mode != exchange.BalanceSpread:
		// Requests spill over only when a server is at its capacity.
		limit = server.Capacity
	case s.Conversation != "":
		limit = balance.Limit(all, server)
	case server.Shared && len(s.full) == 0 && server.Running < balance.Slots(all, server):
		// Another gate may have taken the last slot since the report.
		limit = balance.Slots(all, server)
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

// mayFit reports whether a server may have room below s.Limit.
func (s *balanceState) mayFit(server balance.Server) bool {
	if s.Limit == 0 || server.Running < s.Limit {
		return true
	}
	// The report says that the server is full, but it is a moment old. Try the server anyway if one
	// finished request would have made room, or if the request is a conversation.
	worthGuessing := server.Running == s.Limit || s.Conversation != ""
	return worthGuessing && len(s.full) < maxGuesses
}

// noteFull records that a node has refused the request for lack of room.
func (s *balanceState) noteFull(node string) {
	others := slices.DeleteFunc(s.full, func(other string) bool { return other == node })
	s.full = slices.Concat(others, []string{node})
}

// leastRecentlyFull returns the first of the servers that has not refused the request, or else the one
// whose refusal is the oldest.
func (s *balanceState) leastRecentlyFull(servers []balance.Server) balance.Server {
	return slices.MinFunc(servers, func(a, b balance.Server) int {
		return slices.Index(s.full, a.Node) - slices.Index(s.full, b.Node)
	})
}

// refusedAsFull reports whether the latest attempt failed only because its server in the pool is
// full.
func (c *call) refusedAsFull(failure *protocol.Failure) bool {
	return c.target.balanced && failure.Refusal == protocol.RefusedFull
}
