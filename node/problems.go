// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"time"
)

// Problems is what is wrong with this node, one line each: what keeps it from its work, and what will.
func (n *Node) Problems() []string {
	var lines []string
	if why := n.problemOfJoin(); why != "" {
		lines = append(lines, why)
	}
	if why := n.suspension(); why != "" {
		lines = append(lines, why)
	}
	lines = append(lines, n.foreign.problems(n.cfg.Clock.Now())...)
	if why := n.problemOfGate(); why != "" {
		lines = append(lines, why)
	}
	lines = slices.Concat(lines, n.routeProblems(), n.promotionProblems())
	// That no leader is known, or that the node is behind, the status says by itself.
	if !n.serving() {
		lines = append(lines, "a write to its data directory is stalled: check the disk")
	}
	if why := n.problemOfFolder(); why != "" {
		lines = append(lines, why)
	}
	for _, c := range n.cfg.Certificates {
		if why := c.problem(time.Now()); why != "" {
			lines = append(lines, why)
		}
	}
	return lines
}

// problemOfGate says that no other host reaches the gate beside an instance here; empty: that may be so. Other gates would ask themselves.
func (n *Node) problemOfGate() string {
	n.mu.Lock()
	others := len(n.progress)
	n.mu.Unlock()
	if n.gate == nil || len(n.cfg.Instances) == 0 || others == 0 {
		return ""
	}
	at := n.gateAdvertise()
	if onlyHere(at) && !onlyHere(n.advertise) {
		return fmt.Sprintf("gates on other hosts cannot reach its gate at %s, so their clients cannot reach a primary on this node: "+
			"set --gate-listen to an address of this host, or set --gate-advertise", at)
	}
	return ""
}

func onlyHere(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && loopback(host)
}

// otherProfiles names the nodes that go by other timeouts: a leader that speaks as seldom as its own allow is taken for dead by
// those that wait for less. It is apart from Problems, since each node would say it of each other one.
func (n *Node) otherProfiles() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	var lines []string
	for _, id := range slices.Sorted(maps.Keys(n.progress)) {
		if theirs := n.progress[id].profile; theirs != "" && theirs != n.cfg.Profile.Name {
			lines = append(lines, fmt.Sprintf("node %s has the profile %q, this one %q: give all nodes the same --profile", id, theirs, n.cfg.Profile.Name))
		}
	}
	return lines
}
