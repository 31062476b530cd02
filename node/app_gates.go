// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"maps"
	"slices"

	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
)

// newAppGates returns the service that application gates call.
func (n *Node) newAppGates() *appgate.Server {
	server := &appgate.Server{
		Table: n.appTable, Members: n.memberAddresses, Urgent: n.urgentRoutes, Traffic: &n.traffic,
		Changed: func() <-chan struct{} { return n.machine.ChangedIn("") },
		Exists: func(group string) bool {
			_, ok := n.machine.Group(group)
			return ok
		},
	}
	n.traffic.SetAppLoad(server.Load)
	return server
}

// appTable returns what this node knows, also if that is only what it had on disk.
func (n *Node) appTable() *proxy.AppTable {
	if n.gate == nil || n.gate.Retiring() {
		return nil
	}
	own := n.helloToMember().GetGate()
	peers := map[string]routing.Peer{
		n.cfg.NodeID: {Address: own.GetAddress(), Pass: own.GetPass(), Certificate: string(own.GetCertificateSha256())},
	}
	maps.Copy(peers, n.gates.all())
	t := n.gate.AppTable(n.routedGroups(), peers)
	_, caughtUp := n.reads.FreshAsOf()
	t.Quorum = t.Quorum && caughtUp
	t.Outdated = n.missedChanges().files
	return t
}

// urgentRoutes implements appgate.Server.Urgent.
func (n *Node) urgentRoutes() string {
	if n.gate == nil {
		return ""
	}
	_, leader := n.Leader()
	parts := []any{leader != "", n.gate.Retiring(), n.gates.replaced.Load(), n.weights.Changes()}
	for _, group := range n.routedGroups() {
		parts = append(parts, groupsSeen{n}.Primary(group))
	}
	return fmt.Sprint(parts)
}

func (n *Node) memberAddresses() (addresses []string) {
	for _, m := range n.members.Members() {
		if m.GetAddress() != "" {
			addresses = append(addresses, m.GetAddress())
		}
	}
	slices.Sort(addresses)
	return addresses
}
