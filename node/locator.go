// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/gate/routing"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// routesStale reports whether the local state may not show the primaries that this node needs to
// know: those of its gate's groups, or all of them if it is a voter that relays them.
func (n *Node) routesStale() bool {
	var groups []string
	if n.gate != nil {
		groups = n.gate.Groups()
	}
	if _, votes, star := n.discovery.Hubs(); votes && star {
		groups = n.routedGroups()
	} else if n.gate == nil {
		return false
	}
	asOf, known := n.reads.FreshAsOf()
	return !known ||
		n.storageFailure() != nil ||
		n.cfg.Clock.Now().Sub(asOf) > n.cfg.Profile.Lease ||
		slices.ContainsFunc(groups, func(group string) bool {
			g, _ := n.machine.Group(group)
			late, _ := n.services.Overdue(g)
			return late
		})
}

// sweepRounds is in how many rounds a voter of a large cluster asks each gate once.
const sweepRounds = 10

// locatorPeers implements failsafe.Locator.Peers. In a large cluster, a replica asks two of its
// hubs. A voter asks the other voters, the primaries that it knows of, and the other gates in turn.
func (n *Node) locatorPeers(round int) (nodes []string, relay bool) {
	nodes, votes, star := n.discovery.Hubs()
	if star && !votes {
		if len(nodes) > 2 {
			first := rand.IntN(len(nodes)) //nolint:gosec // it spreads the replicas
			nodes = []string{nodes[first], nodes[(first+1)%len(nodes)]}
		}
		return nodes, true
	}
	gates := slices.Sorted(maps.Keys(n.gates.all()))
	if !star {
		return gates, false
	}
	for _, group := range n.routedGroups() {
		nodes = append(nodes, groupsSeen{n}.Primary(group).Holder)
	}
	for i, id := range gates {
		if (round+i)%sweepRounds == 0 {
			nodes = append(nodes, id)
		}
	}
	slices.Sort(nodes)
	return slices.DeleteFunc(slices.Compact(nodes), func(id string) bool {
		return id == "" || id == n.cfg.NodeID
	}), true
}

func (n *Node) describePeer(
	ctx context.Context,
	id string,
	req *pb.DescribeNodeRequest,
) (*pb.DescribeNodeResponse, error) {
	conn, err := n.transport.Conn(raft.ServerID(id))
	if err != nil {
		return nil, err
	}
	return pb.NewLeaseServiceClient(conn).DescribeNode(ctx, req)
}

// sightings returns the primaries on other nodes that renew their leases in time, or that were
// reported to serve.
func (n *Node) sightings() map[string]*pb.PrimarySighting {
	all := map[string]*pb.PrimarySighting{}
	for _, group := range n.routedGroups() {
		p := groupsSeen{n}.recorded(group)
		if s, ok := n.locator.Primary(group); p.Node != "" && !p.Silent && (!ok || s.Epoch <= p.Epoch) {
			all[group] = &pb.PrimarySighting{NodeId: p.Node, Epoch: p.Epoch}
		} else if ok && (s.Epoch > p.Epoch || s.Epoch == p.Epoch && p.Holder != "") {
			all[group] = &pb.PrimarySighting{NodeId: s.Node, Epoch: s.Epoch, AgeMs: clock.Millis(time.Since(s.At))}
		}
	}
	// The local state shows this node as the primary also after its lease has ended.
	maps.DeleteFunc(all, func(_ string, s *pb.PrimarySighting) bool { return s.GetNodeId() == n.cfg.NodeID })
	return all
}

// sighted returns the primary that another node has reported for a group, if that is newer than p,
// which is what the local state shows.
func (n *Node) sighted(group string, p routing.Primary) routing.Primary {
	s, ok := n.locator.Primary(group)
	if !ok || s.Epoch < p.Epoch || s.Epoch == p.Epoch && (p.Node != "" || p.Holder == "") {
		return p
	}
	patience := 2 * n.cfg.Profile.Renew
	if s.Relayed {
		patience += n.cfg.Profile.Renew
	}
	return routing.Primary{
		Node:   s.Node,
		Holder: s.Node,
		Epoch:  s.Epoch,
		Exists: true,
		Silent: time.Since(s.At) > patience,
	}
}
