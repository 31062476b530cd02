// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/status/problem"
)

// listsProblems reports whether this gate should list the pool's problems. They are the same at
// every gate, so of the gates with a server in the pool only the first one's does. Any other gate
// does while its reports are current: it is using the pool, or polls it often enough when idle.
func (p *Pool) listsProblems(servers []balance.Server) bool {
	if local := p.localIndex(servers); local >= 0 {
		return local == 0
	}
	return p.inUse(time.Now()) || quietInterval(len(p.members())) <= statusInterval
}

// Problems returns what an operator should fix about the pool.
func (p *Pool) Problems() []problem.Problem {
	var problems []problem.Problem
	servers := p.Servers()

	if !p.listsProblems(servers) {
		return problems
	}

	for i, server := range servers {
		subject := problem.Server(p.group, server.Node)
		const degraded = "the model server of group %s on %s %s, and gets fewer balanced requests"
		switch {
		case server.Failing && slices.ContainsFunc(servers, func(s balance.Server) bool { return !s.Failing }):
			problems = append(problems, problem.New(problem.ServerErrors, subject,
				degraded, p.group, server.Node, "fails its requests").Fix("check its log"))
		case server.Unreliable != "":
			problems = append(problems, problem.New(problem.ServerErrors, subject,
				"the model server of group %s on %s %s", p.group, server.Node, server.Unreliable).Fix("check its log"))
		case server.Slowdown > 0:
			slower := fmt.Sprintf("is %.0f times slower than its peers", server.Slowdown)
			problems = append(problems, problem.New(problem.ServerSlow, subject,
				degraded, p.group, server.Node, slower).Fix("check that host, or lower its --instance-weight"))
		}
		isLast := i == len(servers)-1 // it has no server to spill over to
		if p.spills && server.Capacity == 0 && !isLast {
			problems = append(problems, problem.New(problem.ServerCapacityUnknown, subject,
				"the model server of group %s on %s reports no capacity, so requests may never spill over",
				p.group, server.Node).Fix("set --instance-capacity there"))
		}
	}

	// The pool should be able to carry its average load without its largest server.
	p.mu.Lock()
	load := int(math.Round(p.averageLoad))
	p.mu.Unlock()
	largest, capacityLeft, known := balance.Reserve(servers)
	if known && load > capacityLeft {
		problems = append(problems, problem.New(problem.CapacityShort, problem.Subject{Group: p.group},
			"group %s averages %d concurrent requests, but has capacity for %d if %s is lost",
			p.group, load, capacityLeft, largest).Fix("add a server or reduce the load"))
	}
	return problems
}

// Warnings names the differences between the group's servers that cost it capacity. They are the
// same at every gate.
func (p *Pool) Warnings() []string {
	servers := p.Servers()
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
