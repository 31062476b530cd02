// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// candidates returns the servers that may get a request, the best first. It may modify the slice.
func (p *pool) candidates(call *call, servers []balance.Server) []balance.Server {
	servers = p.usable(call, servers)
	switch {
	case swapModels(servers) && !servers[0].HasLoaded(call.Info.ModelName):
		balance.OrderForSwap(servers)
	case call.Balance == exchange.BalanceSpread && call.NeedsSlot():
		// Order them by the request's key. Without a cached prompt to return to, the load matters
		// more, and that order only breaks ties.
		balance.Spread(servers, call.balancing.key)
		if call.balancing.Conversation == "" {
			balance.Even(servers)
		}
	default:
		// Keep the priority order, with the degraded servers last.
		balance.Spill(servers)
	}
	if len(call.alternatives.failed) > 0 {
		p.reorderForRetry(servers, call.alternatives)
	}
	return servers
}

// reorderForRetry moves the servers to the front that are least likely to repeat a request's
// failures.
func (p *pool) reorderForRetry(servers []balance.Server, state *alternatives) {
	// The other servers of a host are likely to fail with the first.
	failuresByHost := map[string]int{}
	for failed := range state.failed {
		if host := p.host(failed.name(p.cfg.Node)); host != "" {
			failuresByHost[host]++
		}
	}
	risk := func(server balance.Server) int {
		failures := failuresByHost[p.host(server.Node)]
		if _, failedItself := state.failed[p.target(server.Node)]; failedItself {
			failures++
		}
		return failures
	}
	slices.SortStableFunc(servers, func(a, b balance.Server) int { return risk(a) - risk(b) })

	// After two failures, the cause may be this host's network, so the local server goes first.
	local := p.localIndex(servers)
	_, localFailed := state.failed[p.target(p.cfg.Node)]
	if local > 0 && len(state.failed) > 1 && !localFailed {
		servers[0], servers[local] = servers[local], servers[0]
	}
}

// usable returns the servers that fit a request and have not just failed it, in the same order. It
// may modify the slice, but does not change the request.
func (p *pool) usable(call *call, servers []balance.Server) []balance.Server {
	return slices.DeleteFunc(p.fitting(call, servers), func(s balance.Server) bool {
		return call.alternatives.avoids(p.target(s.Node))
	})
}

// fitting returns those of the servers that can serve a request, in the same order. It may modify
// the slice.
func (p *pool) fitting(call *call, servers []balance.Server) []balance.Server {
	// Some requests need the primary's version, and a stream needs the version that began it.
	if call.needsOneVersion() {
		version := p.primaryVersion(servers)
		servers = only(servers, func(s balance.Server) bool { return p.version(s.Node) == version })
	} else if stream := call.stream; stream != nil && stream.splicer.Delivered() {
		servers = p.prefer(call, servers, func(s balance.Server) bool { return p.version(s.Node) == stream.model })
	}

	servers = only(servers, call.refusals.allow)

	// If some server lists the requested model, skip those that are known to lack it.
	model := call.Info.ModelName
	if model != "" && slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Lists(model) }) {
		servers = p.prefer(call, servers, func(s balance.Server) bool { return !s.Lacks(model) })
	}

	// A second attempt needs another server that works. It prefers another host, because the other
	// servers of a host are likely to hang with the first.
	if call.rival != nil && call.rival.Active() {
		servers = only(servers, func(s balance.Server) bool { return p.isWorking(s) && s.Node != call.rivalNode })
		servers = p.prefer(call, servers, func(s balance.Server) bool {
			return p.host(s.Node) != p.host(call.rivalNode)
		})
	}

	// A load takes time, and may displace another model.
	if swapModels(servers) {
		servers = p.prefer(call, servers, func(s balance.Server) bool { return s.HasLoaded(model) })
	}
	return p.fitRollout(call, servers)
}

// swapModels reports whether there is a choice among servers that swap their models.
func swapModels(servers []balance.Server) bool { return len(servers) > 1 && servers[0].Swaps }

// fitRollout narrows the servers so that a conversation changes its model version only once during
// a rollout.
func (p *pool) fitRollout(call *call, servers []balance.Server) []balance.Server {
	// A conversation that has had the rollout's incoming version stays on it.
	if version := p.upgraded.Get(call.balancing.key); version != "" {
		servers = p.prefer(call, servers, func(s balance.Server) bool {
			return s.Incoming && p.version(s.Node) == version
		})
	}

	// Any other conversation gets the version of its first choice. All gates agree on that server,
	// and its version changes only once in a rollout.
	if call.Info.Generates && twoVersions(servers) {
		incoming := balance.First(servers, call.balancing.key).Incoming
		servers = p.prefer(call, servers, func(s balance.Server) bool { return s.Incoming == incoming })
	}
	return servers
}

// only removes the servers that do not fit.
func only(servers []balance.Server, fits func(balance.Server) bool) []balance.Server {
	return slices.DeleteFunc(servers, func(s balance.Server) bool { return !fits(s) })
}

// prefer removes the servers that do not fit, unless that leaves none that the request may try now.
// The request then goes to one of the others, and gets that server's own response.
func (p *pool) prefer(call *call, servers []balance.Server, fits func(balance.Server) bool) []balance.Server {
	for _, server := range servers {
		if fits(server) && !call.alternatives.avoids(p.target(server.Node)) {
			return only(servers, fits)
		}
	}
	return servers
}

// twoVersions reports whether a rollout has reached some of the servers, but not all.
func twoVersions(servers []balance.Server) bool {
	return slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Incoming != servers[0].Incoming })
}

// needsOneVersion reports whether a client may compare a request's result with others, as with
// vectors and scores. All such requests must get the same model version.
func (c *call) needsOneVersion() bool {
	return c.Info.ModelSpecific ||
		c.GRPC ||
		strings.HasSuffix(c.Info.ServerPath, "/infer") ||
		strings.HasPrefix(c.Info.ServerPath, "/predictions/")
}

// primaryVersion returns the model version of the primary, or of the servers that could replace it.
// It returns "" if none is known.
func (p *pool) primaryVersion(servers []balance.Server) string {
	// Outside a rollout, all servers have the same version.
	inRollout := slices.ContainsFunc(servers, func(s balance.Server) bool {
		return s.Incoming || p.version(s.Node) != p.version(servers[0].Node)
	})
	if len(servers) > 0 && !inRollout {
		return p.version(servers[0].Node)
	}

	// Otherwise use the first known version: that of the serving primary, the lease holder, or a
	// candidate for the lease.
	primary := p.cfg.Cluster.Primary(p.group)
	nodes := append([]string{primary.Node, primary.Holder}, p.cfg.Cluster.Candidates(p.group)...)
	for _, node := range nodes {
		if node != "" && !unknownModel(p.version(node)) {
			return p.version(node)
		}
	}
	return ""
}

// canContinue returns a function that reports whether one of others could take over a stream of a
// model version. from is the report of the server that the stream would leave.
func (p *pool) canContinue(
	from balance.Report,
	others []balance.Server,
) func(request *exchange.Exchange, version string) bool {
	return func(request *exchange.Exchange, version string) bool {
		model := request.Info.ModelName
		for _, other := range others {
			if p.version(other.Node) != version {
				continue
			}
			// A server that does not list the requested model is ruled out only if the current
			// server lists it. Otherwise the lists say nothing about that name.
			lacksModel := from.Lists(model) && other.Lacks(model)
			if !lacksModel {
				return true
			}
		}
		return false
	}
}
