// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
)

// Problems is what is wrong with this node, one line each: what keeps it from its work, and what
// will.
func (n *Node) Problems() []string {
	lines := n.discovery.Problems()
	if why := n.problemOfGate(n.discovery.Peers()); why != "" {
		lines = append(lines, why)
	}
	lines = slices.Concat(
		lines, n.recovery.Problems(), n.routes.Problems(), n.gate.Problems(), n.promotionProblems(),
		n.tasks.Problems(), n.backups.Problems(), n.crashProblems(),
	)
	// That no leader is known, or that the node is behind, the status says by itself.
	lines = append(n.storageProblems(), lines...)
	if why := n.dir.Problem(); why != "" {
		lines = append(lines, why)
	}
	lines = append(lines, n.revocationProblems()...)
	if n.cfg.Problems != nil {
		lines = append(lines, n.cfg.Problems()...)
	}
	for _, c := range n.cfg.Certificates {
		if why := strings.Join(c.Problems(), "; "); why != "" {
			lines = append(lines, why)
		}
	}
	return lines
}

// problemOfGate says that no other host reaches the gate beside an instance here; empty: that may
// be so. Other gates would ask themselves.
func (n *Node) problemOfGate(others int) string {
	if n.gate == nil || len(n.cfg.Instances) == 0 || others == 0 {
		return ""
	}
	at := n.gateAdvertise()
	if onlyHere(at) && !onlyHere(n.advertise) {
		return fmt.Sprintf(
			"gates on other hosts cannot reach its gate at %s, so their clients cannot reach a primary on this node: "+
				"set --gate-listen to an address of this host, or set --gate-advertise",
			at,
		)
	}
	return ""
}

func onlyHere(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && input.Loopback(host)
}
