// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"cmp"
	"time"

	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
)

// view is what one node knows about its World. It implements routing.Cluster.
type view struct {
	node *Node
	// cooldown and probeTimeout replace the gate's own, unless they are 0.
	cooldown     time.Duration
	probeTimeout time.Duration
}

// Assembled is called by proxy.New, before the gate runs.
func (v *view) Assembled(shared *exchange.Config, client *clientside.Gate, server *serverside.Gate) {
	shared.Cooldown = cmp.Or(v.cooldown, shared.Cooldown)
	shared.ProbeTimeout = v.probeTimeout
	v.node.Assembled(shared, client, server)
}

func (v *view) Primary(string) routing.Primary {
	w := v.node.World
	w.mu.Lock()
	defer w.mu.Unlock()
	v.node.lookups.Add(1)
	if primary, ok := w.views[v.node.ID]; ok {
		return primary
	}
	return w.primary
}

func (v *view) Standbys(string) []string {
	w := v.node.World
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.standbys
}

func (v *view) Peer(id string) (routing.Peer, bool) {
	w := v.node.World
	w.mu.Lock()
	defer w.mu.Unlock()
	if peer, ok := w.peers[id]; ok {
		return peer, peer.Address != ""
	}
	n, ok := w.nodes[id]
	if !ok || id == v.node.ID { // nobody tells a node of its own gate
		return routing.Peer{}, false
	}
	return routing.Peer{Address: n.Address, Pass: n.Gate.Pass(), Certificate: n.Gate.Certificate()}, true
}

func (v *view) Changed() <-chan struct{} {
	w := v.node.World
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.changed
}
