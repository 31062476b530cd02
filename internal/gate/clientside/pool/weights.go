// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"slices"

	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/gate/balance"
)

// Servers whose weights differ by accident do not share requests. The primary's weights win, and not the
// majority's: all gates know the primary, and it stays the same when another server fails or returns.

// withOneSetOfWeights removes the servers whose weights for a model's name are not the pool's. It may
// modify the slice.
func (p *Pool) withOneSetOfWeights(servers []balance.Server, name string) []balance.Server {
	weights := p.cfg.Cluster.Weights(p.group)
	if !weights.Mixed {
		return servers
	}
	present := slices.DeleteFunc(p.members(), p.hasLeft)
	agreeing := weights.Agreeing(append([]string{weights.Primary}, present...), name)

	// Once the last server with the primary's weights has left, the next primary will have others. So new
	// requests need not wait while the old streams finish.
	if !slices.ContainsFunc(agreeing, func(node string) bool { return slices.Contains(present, node) }) {
		agreeing = weights.Agreeing(present, name)
	}
	return only(servers, func(s balance.Server) bool { return slices.Contains(agreeing, s.Node) })
}

// Includes reports whether a node is a member that its weights do not rule out. A server with a store of
// models is ruled out only for some of them.
func (p *Pool) Includes(node string) bool {
	return slices.Contains(p.members(), node) && len(p.withOneSetOfWeights([]balance.Server{{Node: node}}, "")) > 0
}

// hasLeft reports whether a member is known to take no requests, or to answer wrongly, as with damaged
// weights. One that stalls or is silent may be back in a moment, and otherwise a failover follows, unless
// there is no quorum for that.
func (p *Pool) hasLeft(node string) bool {
	report := p.Report(node)
	isOut := !report.Accepting || report.Wrong && !report.Slowed
	if node == p.cfg.Node {
		return isOut
	}
	if p.GateLost(node) && !p.cfg.Cluster.Quorum() {
		return true
	}
	primary := p.cfg.Cluster.Primary(p.group)
	if node == primary.Node && (p.Silent(node) || p.mayHaveReturned(node, primary.Epoch)) {
		return false
	}
	return p.gates.Known(node, p.group) && isOut
}

// isInsider reports whether none of a server's models differs from the primary's.
func (p *Pool) isInsider(server balance.Server) bool {
	return !p.cfg.Cluster.Weights(p.group).IsOutsider(server.Node)
}

// expectedWeights returns the weights for which a server was chosen. Its gate checks them, because the news
// that it is ready again can arrive before that of its new weights.
func (p *Pool) expectedWeights(node, name string) weights.Model {
	servers := p.cfg.Cluster.Weights(p.group).Servers
	if len(servers) == 0 {
		return weights.Model{}
	}
	if _, known := servers[node]; !known {
		node = p.cfg.Cluster.Primary(p.group).Holder
	}
	return servers[node].For(name)
}
