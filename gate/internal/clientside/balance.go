// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/routing"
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
const choiceFirst, choiceOverflow, choiceQueued = "first", "overflow", "queued"

// balanceState is what a balanced request remembers between attempts.
type balanceState struct {
	protocol.Placement
	key balance.Key
	// full are the nodes that have refused the request for lack of room.
	full []string
	// choice is the metric label of the current target.
	choice string
}

// allowBalancing lets a client's request go to any server.
func (g *Gate) allowBalancing(x *call) {
	if x.Info.MayStore && g.MayStore(x.Group) {
		return // the next turn will look for it on the primary
	}
	x.Idempotent = true
	x.balanced = &balanceState{}
	x.fallback = cmp.Or(x.fallback, &fallbackState{})
	if x.Info.Generates {
		x.balanced.key = x.Info.Conversation
		if x.Length >= minCachedPrompt {
			x.balanced.Conversation = hex.EncodeToString(x.balanced.key[:8])
		}
	} else {
		_, _ = rand.Read(x.balanced.key[:]) // it never fails
	}
}

// chooseBalanced returns the best server that has not refused or failed the request, and sets its
// placement.
func (g *Gate) chooseBalanced(x *call) (target, bool) {
	p := g.pools[x.Group]
	p.used.Store(time.Now().UnixNano())
	servers := p.candidates(x, p.places(x))
	if len(servers) == 0 || x.Fallback != nil && p.isLost(servers[0]) {
		return target{}, false
	}
	return g.assign(x, x.balanced.place(servers, x.Balance), servers), true
}

// usable reduces all of the pool's servers to those that may get a request. It does not change the
// request.
func (p *pool) usable(x *call, servers []balance.Server) []balance.Server {
	return slices.DeleteFunc(p.fitting(x, servers), func(s balance.Server) bool {
		return x.fallback.avoids(p.target(s.Node))
	})
}

// candidates is usable with the best server first.
func (p *pool) candidates(x *call, servers []balance.Server) []balance.Server {
	servers = p.usable(x, servers)
	if x.Balance == exchange.BalanceSpread && x.NeedsSlot() {
		balance.Spread(servers, x.balanced.key)
		if x.balanced.Conversation == "" {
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
	slices.SortStableFunc(servers, func(a, b balance.Server) int {
		return failures[p.host(a.Node)] - failures[p.host(b.Node)]
	})
	// After two failures, the cause may be this host's network.
	i := slices.IndexFunc(servers, func(s balance.Server) bool { return s.Node == p.cfg.Node })
	if i > 0 && len(x.fallback.failed) > 1 {
		if _, failed := x.fallback.failed[p.target(p.cfg.Node)]; !failed {
			servers[0], servers[i] = servers[i], servers[0]
		}
	}
	return servers
}

// host returns the host in the address of a node's gate, or "".
func (p *pool) host(node string) string {
	peer, _ := p.cfg.Cluster.Peer(node)
	return routing.HostOf(peer.Address)
}

// assign completes the placement for a node, which is one of the ordered servers.
func (g *Gate) assign(x *call, node string, servers []balance.Server) target {
	s := x.balanced
	s.Model = g.cfg.Cluster.Model(x.Group, node)
	s.Second = ""
	s.WantsLoad = len(servers) > smallPool
	if i := slices.IndexFunc(servers, func(other balance.Server) bool { return other.Node != node }); i >= 0 {
		s.Second = servers[i].Node
	}
	return g.pools[x.Group].target(node)
}

// place picks one of the ordered servers, and sets Limit and choice. If that is choiceQueued, all
// are full.
func (s *balanceState) place(servers []balance.Server, mode string) string {
	s.choice = choiceFirst
	for i, server := range servers {
		s.Limit = server.Capacity
		if mode == exchange.BalanceSpread && s.Conversation != "" {
			s.Limit = balance.Limit(servers, server)
		} else if mode == exchange.BalanceSpread { // the least loaded server comes first
			s.Limit = 0
		}
		if server.Window > 0 && (s.Limit == 0 || server.Window < s.Limit) {
			s.Limit = server.Window
		}
		// A report is a moment old, so a server that was just full may have room now.
		mayFit := server.Running < s.Limit ||
			(server.Running == s.Limit || s.Conversation != "") && len(s.full) < maxGuesses
		if !slices.Contains(s.full, server.Node) && (i == 0 && s.Conversation != "" || s.Limit == 0 || mayFit) {
			return server.Node
		}
		s.choice = choiceOverflow
	}
	s.Limit = 0
	s.choice = choiceQueued
	return servers[0].Node
}

// overflows reports whether an attempt failed only because its server is full, and notes that.
func (x *call) overflows(node string, f *protocol.Failure) bool {
	if !x.at.balanced || f.Refusal != protocol.RefusedFull {
		return false
	}
	if !slices.Contains(x.balanced.full, node) {
		x.balanced.full = append(x.balanced.full, node)
	}
	return true
}

// fitting returns those of the servers that can serve a request, in the same order. It may modify
// the slice.
func (p *pool) fitting(x *call, all []balance.Server) []balance.Server {
	only := func(fits func(balance.Server) bool) {
		all = slices.DeleteFunc(all, func(s balance.Server) bool { return !fits(s) })
	}
	// prefer narrows the servers unless that leaves none. The request then gets a server's own
	// response.
	prefer := func(fits func(balance.Server) bool) {
		if slices.ContainsFunc(all, func(s balance.Server) bool {
			return fits(s) && !x.fallback.avoids(p.target(s.Node))
		}) {
			only(fits)
		}
	}
	if x.needsOneVersion() {
		version := p.primaryVersion(all)
		only(func(s balance.Server) bool { return p.version(s.Node) == version })
	} else if stream := x.stream; stream != nil && stream.stream.Delivered() {
		prefer(func(s balance.Server) bool { return p.version(s.Node) == stream.model })
	}
	only(x.refusals.allow)
	if x.Info.ModelName != "" &&
		slices.ContainsFunc(all, func(s balance.Server) bool { return s.Lists(x.Info.ModelName) }) {
		prefer(func(s balance.Server) bool { return !s.Lacks(x.Info.ModelName) })
	}
	if x.races != nil && x.races.Active() {
		only(func(s balance.Server) bool {
			return !s.Stalled && !p.silent(s.Node) && s.Node != x.racesNode
		})
		// The other servers of a host are likely to hang with the first.
		prefer(func(s balance.Server) bool { return p.host(s.Node) != p.host(x.racesNode) })
	}
	if version := p.upgraded.Get(x.balanced.key); version != "" {
		prefer(func(s balance.Server) bool { return s.Incoming && p.version(s.Node) == version })
	}
	if x.Info.Generates && twoVersions(all) {
		// All gates agree on a conversation's first choice, and a rollout upgrades that server
		// once.
		incoming := balance.First(all, x.balanced.key).Incoming
		prefer(func(s balance.Server) bool { return s.Incoming == incoming })
	}
	return all
}

// twoVersions reports whether a rollout has reached some of the servers, but not all.
func twoVersions(all []balance.Server) bool {
	return slices.ContainsFunc(all, func(s balance.Server) bool { return s.Incoming != all[0].Incoming })
}

// needsOneVersion reports whether a client may compare a request's result with others, as with
// vectors and scores.
func (x *call) needsOneVersion() bool {
	return x.Info.ModelSpecific ||
		x.GRPC ||
		strings.HasSuffix(x.Info.ServerPath, "/infer") ||
		strings.HasPrefix(x.Info.ServerPath, "/predictions/")
}

// primaryVersion returns the version of the primary, or of the servers that could replace it.
func (p *pool) primaryVersion(all []balance.Server) string {
	inRollout := func(s balance.Server) bool { return s.Incoming || p.version(s.Node) != p.version(all[0].Node) }
	if len(all) > 0 && !slices.ContainsFunc(all, inRollout) {
		return p.version(all[0].Node)
	}
	primary := p.cfg.Cluster.Primary(p.group)
	for _, node := range append([]string{primary.Node, primary.Holder}, p.cfg.Cluster.Candidates(p.group)...) {
		if node != "" && !unknownModel(p.version(node)) {
			return p.version(node)
		}
	}
	return ""
}

// canContinue returns a function that reports whether one of others could take a stream from the
// server with that report.
func (p *pool) canContinue(
	from balance.Report,
	others []balance.Server,
) func(x *exchange.Exchange, version string) bool {
	return func(x *exchange.Exchange, version string) bool {
		return slices.ContainsFunc(others, func(s balance.Server) bool {
			return p.version(s.Node) == version && (!from.Lists(x.Info.ModelName) || !s.Lacks(x.Info.ModelName))
		})
	}
}
