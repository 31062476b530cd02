// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"time"

	"github.com/hastate/hastate/internal/gate/exchange"
)

// chooseForSession returns the server whose turn it is to take a new WebSocket or gRPC stream. It
// reports false if the request goes to the primary: it is no such session, it has been refused
// once, or it is the primary's turn.
//
// A session takes no slot in the pool, because it may be idle for hours.
func (g *Gate) chooseForSession(call *call) (target, bool) {
	if !call.Info.Session || call.Balance != exchange.BalanceSpread || call.Result.Retries > 0 {
		return target{}, false
	}
	pool := g.pools[call.Group]
	pool.lastUsed.Store(time.Now().UnixNano())

	// As with unary calls, a client must not see two model versions during a rollout.
	servers := pool.servers()
	version := pool.primaryVersion(servers)
	var nodes []string
	for _, server := range servers {
		if pool.isWorking(server) && pool.version(server.Node) == version {
			nodes = append(nodes, server.Node)
		}
	}
	if len(nodes) == 0 {
		return target{}, false
	}

	switch node := nodes[pool.sessionTurn.Add(1)%uint64(len(nodes))]; node {
	case g.cfg.Cluster.Primary(call.Group).Node:
		return target{}, false
	case g.cfg.Node:
		return target{local: pool.local}, true
	default:
		return target{node: node, unchecked: true}, true
	}
}
