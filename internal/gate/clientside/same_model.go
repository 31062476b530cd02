// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"slices"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
)

// modelAt returns the model with which a node's server answers the request.
func (c *call) modelAt(node string) routing.Served {
	return c.Config.Cluster.Served(c.Group, node, c.Info.ModelName)
}

// hasSuccessor reports whether a planned move leads to a server with the stream's model. The caller
// holds mu.
func (r *resumable) hasSuccessor(event exchange.Event) bool {
	// In a pool, the stream chooses its server.
	if event.CanContinue != nil {
		return event.CanContinue(r.call.Exchange, r.model)
	}

	// Otherwise it may go to any of the successors, so all of them must have its model.
	differs := func(node string) bool { return !r.model.Matches(r.call.modelAt(node)) }
	return len(event.Successors) > 0 && !slices.ContainsFunc(event.Successors, differs)
}

// InPool reports whether this node's server may get the requests of a balanced group.
func (g *Gate) InPool(group string) bool { return g.pools[group].Includes(g.cfg.Node) }
