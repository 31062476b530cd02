// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
)

// Problems returns what an operator should fix about the pools.
func (g *Gate) Problems() []string {
	var lines []string
	for _, pool := range g.pools {
		lines = append(lines, pool.problems()...)
	}
	return lines
}

// Warnings names the requests that crash servers, the differences within pools, and the servers
// that cannot continue a response.
func (g *Gate) Warnings() []string {
	probes := g.prefills.latestByServer()
	lines := g.cfg.Suspects.Warnings(time.Now())
	for _, pool := range g.pools {
		lines = append(lines, pool.warnings()...)
	}
	for server, probe := range probes {
		// A probe says nothing about a server that has loaded another model since.
		if !probe.support.Text && server.model == g.cfg.Cluster.Model(server.group, server.node) {
			lines = append(lines, fmt.Sprintf(
				"gate %s: streams of group %s on %s need --gate-resume always (gate.resume in fleet.yaml) "+
					"to survive a failover: %s",
				g.cfg.Node, server.group, server.node, probe.support))
		}
	}
	slices.Sort(lines)
	return lines
}

// listsProblems reports whether this gate should list the pool's problems. They are the same at
// every gate, so of the gates with a server in the pool only the first one's does. Any other gate
// does while its reports are current: it is using the pool, or polls it often enough when idle.
func (p *pool) listsProblems(servers []balance.Server) bool {
	if local := p.localIndex(servers); local >= 0 {
		return local == 0
	}
	return p.inUse(time.Now()) || quietInterval(len(p.members())) <= statusInterval
}

// problems returns what an operator should fix about the pool.
func (p *pool) problems() []string {
	var lines []string
	servers := p.servers()

	// Each gate reports what is wrong with its own server.
	if p.local.Stalled() {
		lines = append(lines, fmt.Sprintf("the engine of group %s on %s makes no progress, "+
			"so its requests go to other servers if there are any: check its log",
			p.group, p.cfg.Node))
	}
	if wrong := p.local.Wrong(); wrong != "" {
		lines = append(lines, fmt.Sprintf("the model server of group %s on %s gives wrong answers (%s), "+
			"so its requests go to other servers if there are any: check its log, its GPU and its model files",
			p.group, p.cfg.Node, wrong))
	}
	if !p.listsProblems(servers) {
		return lines
	}

	for i, server := range servers {
		if server.Degraded != "" {
			advice := "check that host, or lower its --instance-weight (instance.weight in fleet.yaml)"
			if server.Failing {
				advice = "check its log"
			}
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s %s, and gets less traffic: %s",
				p.group, server.Node, server.Degraded, advice))
		}
		isLast := i == len(servers)-1 // it has no server to spill over to
		if p.spills && server.Capacity == 0 && !isLast {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s reports no capacity, "+
				"so requests may never spill over: set --instance-capacity there (instance.capacity in fleet.yaml)",
				p.group, server.Node))
		}
	}

	// The pool should be able to carry its average load without its largest server.
	p.mu.Lock()
	load := int(math.Round(p.averageLoad))
	p.mu.Unlock()
	largest, capacityLeft, known := balance.Reserve(servers)
	if known && load > capacityLeft {
		lines = append(lines, fmt.Sprintf("group %s averages %d concurrent requests, "+
			"but has capacity for %d if %s is lost: add a server or reduce the load",
			p.group, load, capacityLeft, largest))
	}
	return lines
}

// warnings names the differences between the group's servers that cost it capacity. They are the
// same at every gate.
func (p *pool) warnings() []string {
	servers := p.servers()
	members := p.members()
	if len(servers) == 0 || !p.listsProblems(servers) {
		return nil
	}

	var lines []string
	for _, difference := range balance.Differences(servers) {
		lines = append(lines, fmt.Sprintf("group %s has %s: configure all of them alike", p.group, difference))
	}
	// A ready server with another model is left out of the pool.
	for _, standby := range p.cfg.Cluster.Standbys(p.group) {
		standbyModel := p.version(standby)
		poolModel := p.version(servers[0].Node)
		if standbyModel != poolModel && !slices.Contains(members, standby) {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s gets no requests, "+
				"because it has model %.100q and the pool has %.100q: "+
				"load that model there, or give the server a --group of its own",
				p.group, standby, strings.TrimSuffix(standbyModel, ":"), strings.TrimSuffix(poolModel, ":")))
		}
	}
	return lines
}
