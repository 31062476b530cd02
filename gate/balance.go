// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
)

// Balance says how a route distributes stateless inference over the primary and the ready standbys
// with its model version, or with either version of a rollout. These requests need no lease, and may run twice. Empty turns it off.
type Balance string

const (
	// BalanceSpread keeps each conversation on one server, unless that one is full.
	BalanceSpread Balance = "spread"
	// BalanceSpill fills the servers in priority order.
	BalanceSpill Balance = "spill"
)

const (
	// headerServer names the node that began a balanced response.
	headerServer = "X-Ha-Server"
	// headerBalance marks a balanced request between gates, and holds its placement as a URL query.
	headerBalance = "X-Ha-Balance"
	// headerLoad has the server's load in a response to another gate: all requests, and those of that gate.
	headerLoad = "X-Ha-Load"
	// reasonFull goes with refusedFull. Release 0.3.0 looks for it.
	reasonFull = "the model server is full"
	// maxGuesses is the number of refusals after which a request tries only servers that have reported room.
	maxGuesses = 3
	// minCachedPrompt is the size of a request below which an even load is worth more than a cached prompt.
	minCachedPrompt = 2 << 10
)

// placement is what the client's gate asks of the gate at a server.
type placement struct {
	// limit is the number of running requests at which to refuse this one, or 0 for none.
	limit int
	// model is the version that the server must have.
	model string
	// second is the node whose cache to warm, or empty.
	second string
	// conversation identifies a request with a prompt that is worth caching, and is otherwise empty.
	conversation string
	// waited is set if the request has waited in its gate's queue. gate is that node, at the server's gate.
	waited bool
	gate   string
	// wantsLoad asks for headerLoad.
	wantsLoad bool
}

func (p placement) encode(gate string) string {
	query := url.Values{"limit": {strconv.Itoa(p.limit)}, "model": {p.model}, "second": {p.second}, "gate": {gate}}
	if p.waited { // it takes any free place, so the server must not turn its conversation away
		query.Set("waited", "1")
	} else {
		query.Set("conversation", p.conversation)
	}
	if p.wantsLoad {
		query.Set("load", "1")
	}
	return query.Encode()
}

// The values of balanceState.choice.
const choiceFirst, choiceOverflow, choiceQueued = "first", "overflow", "queued"

// balanceState is what a balanced request remembers between attempts.
type balanceState struct {
	placement
	key balance.Key
	// full are the nodes that have refused it.
	full []string
	// choice is the metric label of the current target.
	choice string
	// began is when the local server got the attempt, or zero if it was full then.
	began time.Time
}

// acceptBalanced reads the placement of another gate's request, if it has one.
func (x *exchange) acceptBalanced(r *http.Request) {
	if query, _ := url.ParseQuery(r.Header.Get(headerBalance)); len(query) > 0 {
		limit, _ := strconv.Atoi(query.Get("limit"))
		x.balanced = &balanceState{placement: placement{limit, query.Get("model"), query.Get("second"), query.Get("conversation"), query.Has("waited"), query.Get("gate"), query.Has("load")}}
	}
}

// allowBalancing lets a client's request go to any server.
func (g *Gate) allowBalancing(x *exchange, header http.Header) {
	body, _ := x.body.whole(x.length)
	if x.MayStore && g.mayStore(x.Group) {
		return // the next turn will look for it on the primary
	}
	x.idempotent, x.balanced, x.fallback = true, &balanceState{}, cmp.Or(x.fallback, &fallbackState{})
	if x.Generates {
		x.balanced.key = x.Dialect.Conversation(header, body)
		if len(body) >= minCachedPrompt {
			x.balanced.conversation = hex.EncodeToString(x.balanced.key[:8])
		}
	} else {
		_, _ = rand.Read(x.balanced.key[:]) // it never fails
	}
}

// needsSlot reports whether a request counts against a server's capacity.
func (x *exchange) needsSlot() bool { return x.length != 0 && !x.Unrated }

// chooseBalanced returns the best server that has not refused or failed the request, and sets its placement.
func (g *Gate) chooseBalanced(x *exchange) (target, bool) {
	if x.peer {
		return target{local: g.local[x.Group], balanced: true}, g.local[x.Group] != nil
	}
	p := g.pools[x.Group]
	p.used.Store(time.Now().UnixNano())
	servers := p.candidates(x, p.places(x))
	if len(servers) == 0 || x.Fallback != nil && p.isLost(servers[0]) {
		return target{}, false
	}
	return g.assign(x, x.balanced.place(servers, x.Balance), servers), true
}

// usable reduces all of the pool's servers to those that may get a request. It does not change the request.
func (p *pool) usable(x *exchange, servers []balance.Server) []balance.Server {
	return slices.DeleteFunc(p.fitting(x, servers), func(s balance.Server) bool { return x.fallback.avoids(p.target(s.Node)) })
}

// candidates is usable with the best server first.
func (p *pool) candidates(x *exchange, servers []balance.Server) []balance.Server {
	servers = p.usable(x, servers)
	if x.Balance == BalanceSpread && x.needsSlot() {
		if balance.Spread(servers, x.balanced.key); x.balanced.conversation == "" {
			balance.Even(servers)
		}
	} else {
		balance.Spill(servers)
	}
	if len(x.fallback.failed) == 0 {
		return servers
	}
	// The other servers of a host are likely to fail with the first.
	failures := map[string]int{}
	for t := range x.fallback.failed {
		failures[p.host(t.name(p.cfg.Node))]++
	}
	delete(failures, "")
	slices.SortStableFunc(servers, func(a, b balance.Server) int { return failures[p.host(a.Node)] - failures[p.host(b.Node)] })
	// After two failures, the cause may be this host's network.
	if i := slices.IndexFunc(servers, func(s balance.Server) bool { return s.Node == p.cfg.Node }); i > 0 && len(x.fallback.failed) > 1 {
		if _, failed := x.fallback.failed[p.target(p.cfg.Node)]; !failed {
			servers[0], servers[i] = servers[i], servers[0]
		}
	}
	return servers
}

// host returns the host in the address of a node's gate, or "".
func (p *pool) host(node string) string {
	peer, _ := p.cfg.Cluster.Peer(node)
	return hostOf(peer.Address)
}

// assign completes the placement for a node, which is one of the ordered servers.
func (g *Gate) assign(x *exchange, node string, servers []balance.Server) target {
	s := x.balanced
	s.model, s.second, s.wantsLoad = g.modelOf(x.Group, node), "", len(servers) > smallPool
	if i := slices.IndexFunc(servers, func(other balance.Server) bool { return other.Node != node }); i >= 0 {
		s.second = servers[i].Node
	}
	return g.pools[x.Group].target(node)
}

// place picks one of the ordered servers, and sets limit and choice. If that is choiceQueued, all are full.
func (s *balanceState) place(servers []balance.Server, mode Balance) string {
	s.choice = choiceFirst
	for i, server := range servers {
		if s.limit = server.Capacity; mode == BalanceSpread && s.conversation != "" {
			s.limit = balance.Limit(servers, server)
		} else if mode == BalanceSpread { // the least loaded server comes first
			s.limit = 0
		}
		if server.Window > 0 && (s.limit == 0 || server.Window < s.limit) {
			s.limit = server.Window
		}
		// A report is a moment old, so a server that was just full may have room now.
		mayFit := server.Running < s.limit || (server.Running == s.limit || s.conversation != "") && len(s.full) < maxGuesses
		if !slices.Contains(s.full, server.Node) && (i == 0 && s.conversation != "" || s.limit == 0 || mayFit) {
			return server.Node
		}
		s.choice = choiceOverflow
	}
	s.limit, s.choice = 0, choiceQueued
	return servers[0].Node
}

// overflows reports whether an attempt failed only because its server is full, and notes that.
func (x *exchange) overflows(node string, f *failure) bool {
	if x.peer || !x.at.balanced || f.refusal != refusedFull {
		return false
	}
	if !slices.Contains(x.balanced.full, node) {
		x.balanced.full = append(x.balanced.full, node)
	}
	return true
}

// passLoad adds the local server's load to a response for another gate, or takes load from that gate's response.
func (g *Gate) passLoad(x *exchange, t target, res *http.Response, load string) {
	var running, own int
	if !x.balanced.wantsLoad {
		return
	} else if x.peer {
		running, own, _ = t.local.loadFrom(x.sender())
		res.Header.Set(headerLoad, fmt.Sprint(running, own))
	} else if _, err := fmt.Sscan(load, &running, &own); err == nil && t.local == nil {
		g.gates.SetLoad(t.node, x.Group, running, own)
	}
}

// markBalanced tells the client which server responds.
func (m *metrics) markBalanced(x *exchange, res *http.Response) {
	res.Header.Set(headerServer, x.node)
	x.balanced.full, x.balanced.waited, x.place.responded = nil, false, true
	if !x.peer && x.needsSlot() {
		m.balanced.WithLabelValues(x.Group, x.node, x.balanced.choice).Inc()
	}
}
