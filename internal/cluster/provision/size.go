// SPDX-License-Identifier: Apache-2.0

package provision

import "fmt"

// The largest supported cluster, and the largest that can form: each node must know all others.
const (
	supportedServers, supportedNodes = 128, 144
	maxNodes                         = 257 // datadir.MaxAddresses + 1; that package builds only on Linux
)

// checkSize refuses a cluster that cannot form, and warns of one that is larger than supported.
func (p *Plan) checkSize() error {
	const advice = "split the fleet into several clusters, each with its own directory"
	servers := 0
	nodes := len(p.layout.hosts)
	for _, h := range p.layout.hosts {
		for _, s := range h.servers {
			servers++
			if s.Slot != 0 {
				nodes++
			}
		}
	}
	if nodes > maxNodes {
		return p.layout.root.key("hosts").errorf(
			"these hosts and their %d servers need %d nodes, but a cluster of more than %d cannot form: %s",
			servers, nodes, maxNodes, advice,
		)
	}
	if servers > supportedServers || nodes > supportedNodes {
		p.Warnings = append(p.Warnings, fmt.Sprintf(
			"%d servers on %d nodes exceed the supported %d servers and %d nodes: %s",
			servers, nodes, supportedServers, supportedNodes, advice,
		))
	}
	return nil
}
