// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/status/problem"
)

// Problems returns what an operator should fix about the pools.
func (g *Gate) Problems() []problem.Problem {
	var problems []problem.Problem
	for _, pool := range g.pools {
		problems = append(problems, pool.Problems()...)
	}
	return problems
}

// Warnings names the requests that crash servers, the differences within pools, and the servers
// that cannot continue a response.
func (g *Gate) Warnings() []string {
	lines := g.cfg.Suspects.Warnings(time.Now())
	for _, pool := range g.pools {
		lines = append(lines, pool.Warnings()...)
	}
	lines = append(lines, g.probes.Warnings(g.cfg.Node, g.cfg.Cluster)...)
	slices.Sort(lines)
	return lines
}
