// SPDX-License-Identifier: Apache-2.0

package provision

// The size of the largest supported cluster.
const (
	supportedServers = 128
	supportedNodes   = 144
)

// maxNodes is the largest cluster that can form, because each node must know all others. It is
// datadir.MaxAddresses + 1, but that package builds only on Linux.
const maxNodes = 257

// checkSize refuses a cluster that cannot form, and warns of one that is larger than supported.
func (p *Plan) checkSize() error {
	const advice = "split the fleet into several clusters, each with its own directory"
	servers := 0
	for _, host := range p.layout.hosts {
		servers += len(host.servers)
	}
	nodes := len(p.layout.hosts) + servers

	if nodes > maxNodes {
		return p.layout.root.key("hosts").errorf(
			"these hosts and their %d servers need %d nodes, but a cluster of more than %d cannot form: %s",
			servers, nodes, maxNodes, advice)
	}
	if servers > supportedServers || nodes > supportedNodes {
		p.warnf("%d servers on %d nodes exceed the supported %d servers and %d nodes: %s",
			servers, nodes, supportedServers, supportedNodes, advice)
	}
	return nil
}
