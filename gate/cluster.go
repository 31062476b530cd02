// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"github.com/hastate/hastate/gate/internal/routing"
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
	Primary    Primary
	Standbys   []string
	Candidates []string
	Members    []string
	Models     map[string]string
	Inference  bool
	Kind       string `json:",omitempty"`
}

// liveCluster implements routing.Cluster.
type liveCluster struct{ Cluster }

func (c liveCluster) Primary(group string) routing.Primary {
	return routing.Primary(c.Cluster.Primary(group))
}

func (c liveCluster) Peer(node string) (routing.Peer, bool) {
	p, ok := c.Cluster.Peer(node)
	return routing.Peer(p), ok
}

func convert[From, To any](from map[string]From, each func(From) To) map[string]To {
	to := make(map[string]To, len(from))
	for name, value := range from {
		to[name] = each(value)
	}
	return to
}

func internalPeer(p Peer) routing.Peer { return routing.Peer(p) }

// internal returns the table for a routing.View.
func (t *RoutingTable) internal() *routing.Table {
	return &routing.Table{
		Peers: convert(t.Peers, internalPeer),
		Groups: convert(t.Groups, func(g GroupRouting) routing.Group {
			return routing.Group{
				Primary:    routing.Primary(g.Primary),
				Standbys:   g.Standbys,
				Candidates: g.Candidates,
				Members:    g.Members,
				Models:     g.Models,
				Inference:  g.Inference,
				Kind:       g.Kind,
			}
		}),
	}
}

// table copies the gate's view. In the copy, its node is called alias.
func (g *Gate) table(groups []string, peers map[string]Peer, alias string) *RoutingTable {
	t := g.shared.Cluster.Table(groups, convert(peers, internalPeer), g.cfg.Node, alias)
	return &RoutingTable{
		Peers: convert(t.Peers, func(p routing.Peer) Peer { return Peer(p) }),
		Groups: convert(t.Groups, func(g routing.Group) GroupRouting {
			return GroupRouting{
				Primary:    Primary(g.Primary),
				Standbys:   g.Standbys,
				Candidates: g.Candidates,
				Members:    g.Members,
				Models:     g.Models,
				Inference:  g.Inference,
				Kind:       g.Kind,
			}
		}),
	}
}
