// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"slices"
)

// Group is what is known about the servers of a group. It is never modified, and the zero value knows
// nothing.
type Group struct {
	// Servers has each node's identity. That of a server which is down is its last one.
	Servers map[string]Identity `json:",omitempty"`
	// Mixed is set if some of them differ.
	Mixed bool `json:",omitempty"`
	// Primary is the current or last primary, whose weights are the group's. It is set only with Mixed.
	Primary string `json:",omitempty"`
	// Aliases maps a digest to the lowest one of an equal model.
	Aliases map[string]string `json:",omitempty"`
}

// NewGroup compares servers, by node.
func NewGroup(servers map[string]Identity) Group {
	group := Group{Servers: servers}

	distinct := map[string][]Model{}
	for _, server := range servers {
		for _, model := range server {
			if !slices.Contains(distinct[model.Name], model) {
				distinct[model.Name] = append(distinct[model.Name], model)
			}
		}
	}
	for _, models := range distinct {
		for _, model := range models {
			group.Mixed = group.Mixed || slices.ContainsFunc(models, model.Differs)
			group.addAlias(model, models)
		}
	}
	return group
}

func (g *Group) addAlias(model Model, others []Model) {
	for _, other := range others {
		equal := model.Files != "" && model.Files == other.Files && model.Reported == other.Reported
		if !equal || other.Digest == "" || other.Digest >= g.Version(model.Digest) {
			continue
		}
		if g.Aliases == nil {
			g.Aliases = map[string]string{}
		}
		g.Aliases[model.Digest] = other.Digest
	}
}

// Version returns a model version in a form that is the same for equal models.
func (g Group) Version(version string) string { return cmp.Or(g.Aliases[version], version) }

// Differ reports whether two nodes' servers differ in any model.
func (g Group) Differ(node, other string) bool {
	return g.Mixed && len(g.Servers[node].Differences(g.Servers[other])) > 0
}

// IsOutsider reports whether a node's server differs from the primary's in any model.
func (g Group) IsOutsider(node string) bool { return g.Differ(node, g.Primary) }

// Renamed returns a copy with other names for the nodes.
func (g Group) Renamed(rename func(node string) string) Group {
	servers := g.Servers
	if servers == nil {
		return g
	}
	g.Servers = make(map[string]Identity, len(servers))
	for node, id := range servers {
		g.Servers[rename(node)] = id
	}
	g.Primary = rename(g.Primary)
	return g
}

// Agreeing returns the nodes that may share the requests for a model. nodes are in the order of their
// precedence, and each is left out if it differs from one that is in.
func (g Group) Agreeing(nodes []string, name string) (agreeing []string) {
	var accepted []Model
	for _, node := range nodes {
		model := g.Servers[node].For(name)
		if slices.ContainsFunc(accepted, model.Differs) {
			continue
		}
		agreeing = append(agreeing, node)
		if !slices.Contains(accepted, model) {
			accepted = append(accepted, model)
		}
	}
	return agreeing
}
