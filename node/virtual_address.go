// SPDX-License-Identifier: Apache-2.0

package node

import (
	"net"
	"strings"

	"github.com/hastate/hastate/internal/gate/vip"
)

// newVirtualAddress shares connections with the gates that have this gate's port: only they can
// serve the same URL.
func (n *Node) newVirtualAddress() *vip.Address {
	_, port, _ := net.SplitHostPort(n.GateAddress())
	return vip.New(n.gateListener, func() (nodes []string) {
		for node, peer := range n.gates.all() {
			if strings.HasSuffix(peer.Address, ":"+port) {
				nodes = append(nodes, node)
			}
		}
		if n.gate.Retiring() { // the next process must keep the address for this one's clients
			nodes = append(nodes, n.cfg.NodeID)
		}
		return nodes
	}, n.log)
}
