// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"github.com/hastate/hastate/internal/gate/routing"
)

// Cluster is what a node knows about the others. Each request calls it, so it must not block.
type Cluster interface {
	// Primary returns a group's primary. Its Node is empty while none is known.
	Primary(group string) Primary
	// Standbys are the nodes whose instances are ready and are not the primary.
	Standbys(group string) []string
	// Peer says how to reach a node's gate, or returns false if none is known.
	// Of this node, only the address is used, to tell which servers share its host.
	Peer(node string) (Peer, bool)
	// Changed is closed at the next change of any result above. Call it before the others.
	Changed() <-chan struct{}
}

type (
	// Primary is the node that serves a group, as far as this node knows.
	Primary routing.Primary
	// Peer is how to reach the gate of another node.
	Peer routing.Peer
)

// RoutingTable is a copy of what a gate knows about the cluster. Processes of different releases
// exchange it as JSON.
type RoutingTable struct {
	Groups map[string]GroupRouting
	// Peers have their Certificate in hex, because JSON strings cannot hold raw bytes.
	Peers map[string]Peer
}

// GroupRouting is the part of a RoutingTable for one group.
type GroupRouting struct {
	// Primary is the result of Cluster.Primary.
	Primary Primary
	// Standbys is the result of Cluster.Standbys.
	Standbys []string
	// Candidates is the result of Config.Candidates.
	Candidates []string
	// Members is the result of Config.Members.
	Members []string
	// Models has the result of Config.Model by node.
	Models map[string]string
	// Inference is the result of Config.Inference.
	Inference bool
	// Kind is the result of Config.Kind.
	Kind string `json:",omitempty"`
}

// The rest of this file converts between these released types and those of package routing.

// liveCluster makes a Cluster a routing.Cluster.
type liveCluster struct{ Cluster }

func (c liveCluster) Primary(group string) routing.Primary {
	return routing.Primary(c.Cluster.Primary(group))
}

func (c liveCluster) Peer(node string) (routing.Peer, bool) {
	peer, ok := c.Cluster.Peer(node)
	return routing.Peer(peer), ok
}

// internal returns the table for a routing.View.
func (t *RoutingTable) internal() *routing.Table {
	return &routing.Table{
		Peers:  mapValues(t.Peers, internalPeer),
		Groups: mapValues(t.Groups, internalGroup),
	}
}

// table copies the gate's view of some groups. In the copy, the gate's own node is called ownName.
func (g *Gate) table(groups []string, peers map[string]Peer, ownName string) *RoutingTable {
	table := g.shared.Cluster.Table(groups, mapValues(peers, internalPeer), g.cfg.Node, ownName)
	return &RoutingTable{
		Peers:  mapValues(table.Peers, publicPeer),
		Groups: mapValues(table.Groups, publicGroup),
	}
}

// mapValues returns a map with the same keys and converted values.
func mapValues[From, To any](from map[string]From, convert func(From) To) map[string]To {
	to := make(map[string]To, len(from))
	for name, value := range from {
		to[name] = convert(value)
	}
	return to
}

func internalPeer(peer Peer) routing.Peer { return routing.Peer(peer) }

func publicPeer(peer routing.Peer) Peer { return Peer(peer) }

func internalGroup(group GroupRouting) routing.Group {
	return routing.Group{
		Primary:    routing.Primary(group.Primary),
		Standbys:   group.Standbys,
		Candidates: group.Candidates,
		Members:    group.Members,
		Models:     group.Models,
		Inference:  group.Inference,
		Kind:       group.Kind,
	}
}

func publicGroup(group routing.Group) GroupRouting {
	return GroupRouting{
		Primary:    Primary(group.Primary),
		Standbys:   group.Standbys,
		Candidates: group.Candidates,
		Members:    group.Members,
		Models:     group.Models,
		Inference:  group.Inference,
		Kind:       group.Kind,
	}
}
