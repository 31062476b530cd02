// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
)

// A group's pool is its servers that can serve without the lease. Each setting of a route is an order
// of those:
//
//	balance               by conversation, load or priority, within their slots: see package pool
//	balance, for sessions each in turn, without a slot: see inTurn
//	standbys              each standby in turn: see inTurn
//	fallback              while the primary cannot serve, as it lists them: see substitutes

// standbyProbeTimeout is how long a substitute's gate has to respond before the next one is tried.
const standbyProbeTimeout = 250 * time.Millisecond

// inTurn returns the server whose turn it is to take a first attempt, on a route that has turns. The
// order is empty if the request goes to the primary, as a retry does.
func (g *Gate) inTurn(call *call) []target {
	if call.Result.Retries > 0 {
		return nil
	}

	// A WebSocket or a gRPC stream takes no slot, because it may be idle for hours.
	if call.Info.Session && call.Balance == exchange.BalanceSpread {
		node, ok := g.pools[call.Group].NextForSession()
		if !ok || node == g.cfg.Cluster.Primary(call.Group).Node {
			return nil
		}
		dest := g.targetAt(call.Group, node)
		dest.unchecked = true
		return []target{dest}
	}

	if !call.Standbys {
		return nil
	}
	standbys := slices.DeleteFunc(g.cfg.Cluster.Standbys(call.Group), g.cfg.Cluster.Weights(call.Group).IsOutsider)
	if len(standbys) == 0 {
		return nil
	}
	return []target{g.targetAt(call.Group, standbys[g.standbyTurn.Add(1)%uint64(len(standbys))])}
}

// substitutes returns the servers that a route's fallback lists, in its order.
func (g *Gate) substitutes(route *exchange.Policy) (order []target) {
	for _, kind := range route.Fallback.Targets {
		var nodes []string
		switch {
		case kind == exchange.FallbackStandby:
			nodes = g.cfg.Cluster.Candidates(route.Group)
		case kind == exchange.FallbackLocal && !g.cfg.Cluster.Quorum():
			nodes = []string{g.cfg.Node}
		}
		for _, node := range nodes {
			dest := g.targetAt(route.Group, node)
			dest.fallback = kind
			order = append(order, dest)
		}
	}
	return order
}

// targetAt returns the target for a group's server on a node, without a lease.
func (g *Gate) targetAt(group, node string) target {
	if node == g.cfg.Node {
		return target{local: g.serverSide.Server(group)}
	}
	return target{node: node}
}

// firstUsable returns the first server of an order that has not just failed the request, and is not
// known to be unable to take it. state may be nil.
func (g *Gate) firstUsable(order []target, state *alternatives) (target, bool) {
	for _, dest := range order {
		isSubstitute := dest.fallback != ""
		usable := dest.local.AcceptsUnleased(isSubstitute)
		if dest.node != "" {
			usable = !isSubstitute || !g.gates.Unresponsive(dest.node, cmp.Or(g.cfg.ProbeTimeout, standbyProbeTimeout))
		}
		if usable && !state.avoids(dest) {
			return dest, true
		}
	}
	return target{}, false
}
