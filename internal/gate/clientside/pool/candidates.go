// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
)

// candidates returns the servers that may get a request, the best first. It may modify the slice.
func (r *Request) candidates(servers []balance.Server) []balance.Server {
	servers = r.Usable(servers)
	switch {
	case swapModels(servers) && !servers[0].HasLoaded(r.exchange.Info.ModelName):
		balance.OrderForSwap(servers)
	case r.exchange.Balance == exchange.BalanceSpread && r.exchange.NeedsSlot():
		// Order them by the request's key. Without a cached prompt to return to, the load matters
		// more, and that order only breaks ties.
		balance.Spread(servers, r.key)
		if r.Conversation == "" {
			balance.Even(servers)
		}
	default:
		// Keep the priority order, with the degraded servers last.
		balance.Spill(servers)
	}
	if failures := r.attempts.Failures(); len(failures) > 0 {
		r.reorderForRetry(servers, failures)
	}
	return servers
}

// reorderForRetry moves the servers to the front that are least likely to repeat a request's
// failures.
func (r *Request) reorderForRetry(servers []balance.Server, failures []string) {
	p := r.pool

	// The other servers of a host are likely to fail with the first.
	failuresByHost := map[string]int{}
	for _, failed := range failures {
		if host := p.host(failed); host != "" {
			failuresByHost[host]++
		}
	}
	risk := func(server balance.Server) int {
		count := failuresByHost[p.host(server.Node)]
		if r.attempts.HasFailed(server.Node) {
			count++
		}
		return count
	}
	slices.SortStableFunc(servers, func(a, b balance.Server) int { return risk(a) - risk(b) })

	// After two failures, the cause may be this host's network, so the local server goes first.
	local := p.localIndex(servers)
	if local > 0 && len(failures) > 1 && !r.attempts.HasFailed(p.cfg.Node) {
		servers[0], servers[local] = servers[local], servers[0]
	}
}

// Usable returns the servers that fit a request and have not just failed it, in the same order. It
// may modify the slice, but does not change the request. It implements queue.Request.
func (r *Request) Usable(servers []balance.Server) []balance.Server {
	return slices.DeleteFunc(r.fitting(servers), func(s balance.Server) bool {
		return r.attempts.Avoids(s.Node)
	})
}

// fitting returns those of the servers that can serve a request, in the same order. It may modify
// the slice.
func (r *Request) fitting(servers []balance.Server) []balance.Server {
	p := r.pool

	// A stream needs the model that began it. Anything else gets the pool's weights.
	model := r.exchange.Info.ModelName
	output, hasOutput := r.attempts.OutputModel()
	continues := func(s balance.Server) bool { return output.Matches(p.served(s.Node, model)) }
	if hasOutput && r.mayTry(servers, continues) {
		servers = only(servers, continues)
	} else {
		servers = p.withOneSetOfWeights(servers, model)
	}

	// Some requests need the primary's version.
	if needsOneVersion(r.exchange) {
		version := p.primaryVersion(servers)
		servers = only(servers, func(s balance.Server) bool { return p.version(s.Node) == version })
	}

	servers = only(servers, r.refusals.allow)

	// If some server lists the requested model, skip those that are known to lack it.
	if model != "" && slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Lists(model) }) {
		servers = r.prefer(servers, func(s balance.Server) bool { return !s.Lacks(model) })
	}

	// A hedge needs another server that works. It prefers another host, because the other
	// servers of a host are likely to hang with the first.
	if rival, racing := r.attempts.Rival(); racing {
		servers = only(servers, func(s balance.Server) bool { return p.isWorking(s) && s.Node != rival })
		servers = r.prefer(servers, func(s balance.Server) bool {
			return p.host(s.Node) != p.host(rival)
		})
	}

	// A load takes time, and may displace another model.
	if swapModels(servers) {
		servers = r.prefer(servers, func(s balance.Server) bool { return s.HasLoaded(model) })
	}
	return r.fitRollout(servers)
}

// swapModels reports whether there is a choice among servers that swap their models.
func swapModels(servers []balance.Server) bool { return len(servers) > 1 && servers[0].Swaps }

// fitRollout narrows the servers so that a conversation changes its model version only once during
// a rollout.
func (r *Request) fitRollout(servers []balance.Server) []balance.Server {
	p := r.pool

	// A conversation that has had the rollout's incoming version stays on it.
	if version := p.upgraded.Get(r.key); version != "" {
		servers = r.prefer(servers, func(s balance.Server) bool {
			return s.Incoming && p.version(s.Node) == version
		})
	}

	// Any other conversation gets the version of its first choice. All gates agree on that server,
	// and its version changes only once in a rollout.
	if r.exchange.Info.Generates && twoVersions(servers) {
		incoming := balance.First(servers, r.key).Incoming
		servers = r.prefer(servers, func(s balance.Server) bool { return s.Incoming == incoming })
	}
	return servers
}

// only removes the servers that do not fit.
func only(servers []balance.Server, fits func(balance.Server) bool) []balance.Server {
	return slices.DeleteFunc(servers, func(s balance.Server) bool { return !fits(s) })
}

// prefer removes the servers that do not fit, unless that leaves none that the request may try now.
// The request then goes to one of the others, and gets that server's own response.
func (r *Request) prefer(servers []balance.Server, fits func(balance.Server) bool) []balance.Server {
	if r.mayTry(servers, fits) {
		return only(servers, fits)
	}
	return servers
}

// mayTry reports whether one of the servers fits, and has not just failed the request.
func (r *Request) mayTry(servers []balance.Server, fits func(balance.Server) bool) bool {
	return slices.ContainsFunc(servers, func(s balance.Server) bool { return fits(s) && !r.attempts.Avoids(s.Node) })
}

// twoVersions reports whether a rollout has reached some of the servers, but not all.
func twoVersions(servers []balance.Server) bool {
	return slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Incoming != servers[0].Incoming })
}

// needsOneVersion reports whether a client may compare a request's result with others, as with
// vectors and scores. All such requests must get the same model version.
func needsOneVersion(request *exchange.Exchange) bool {
	return request.Info.ModelSpecific ||
		request.GRPC ||
		strings.HasSuffix(request.Info.ServerPath, "/infer") ||
		strings.HasPrefix(request.Info.ServerPath, "/predictions/")
}

// primaryVersion returns the model version of the primary, or of the servers that could replace it.
// It returns "" if none is known.
func (p *Pool) primaryVersion(servers []balance.Server) string {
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
		if node != "" && !routing.UnknownModel(p.version(node)) {
			return p.version(node)
		}
	}
	return ""
}

// CanContinue returns a function that reports whether one of others could take over a stream of a
// model. from is the report of the server that the stream would leave.
func (p *Pool) CanContinue(
	from balance.Report,
	others []balance.Server,
) func(request *exchange.Exchange, output routing.Served) bool {
	return func(request *exchange.Exchange, output routing.Served) bool {
		model := request.Info.ModelName
		for _, other := range others {
			if !output.Matches(p.served(other.Node, model)) {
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

// NextForSession returns the server whose turn it is to take a session, or false if none works.
func (p *Pool) NextForSession() (node string, ok bool) {
	p.lastUsed.Store(time.Now().UnixNano())

	// As with unary calls, a client must not see two model versions during a rollout.
	servers := p.withOneSetOfWeights(p.Servers(), "")
	version := p.primaryVersion(servers)
	servers = only(servers, func(s balance.Server) bool { return p.isWorking(s) && p.version(s.Node) == version })
	if len(servers) == 0 {
		return "", false
	}
	return servers[p.sessionTurn.Add(1)%uint64(len(servers))].Node, true
}
