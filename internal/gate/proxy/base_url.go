// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/routing"
)

// basePrefix precedes the name in a model's base URL.
const basePrefix = "/m/"

// base is a request's choice of a model by a base URL, or by protocol.HeaderModel. It is zero without
// one.
type base struct {
	name string
	// group is empty if there is no such model.
	group string
	// inPath is set if the path starts with the base URL of an existing model.
	inPath bool
}

// prefix returns the base URL.
func (b base) prefix() string { return basePrefix + b.name }

// baseOf returns the choice that a request makes in its path, or else in its header.
func (s *Settings) baseOf(host, path, inHeader string) base {
	if name, group := s.baseIn(host, path); group != "" {
		return base{name: name, group: group, inPath: true}
	}
	if len(s.Groups) == 0 {
		return base{}
	}
	return base{name: inHeader, group: s.groupNamed(host, inHeader)}
}

// unknownBase returns the model that a request selects in one of those ways although there is none.
func (g *Gate) unknownBase(h *head) (name string, found bool) {
	if h.base.group != "" || len(g.cfg.Groups) == 0 {
		return "", false
	}
	if h.base.name != "" {
		return h.base.name, true
	}

	// A server may have paths of its own below the prefix.
	rest, hasPrefix := strings.CutPrefix(h.info.ServerPath, basePrefix)
	if !hasPrefix || !h.route.Protect || h.claim.listed || g.passesEverywhere(h) {
		return "", false
	}
	name, _, _ = strings.Cut(rest, "/")
	return name, true
}

// routingPrefix returns what a member must put before the server's path to find the same route as
// this application gate, or "". Any choice of a group reaches the member as a base URL.
func (g *Gate) routingPrefix(h *head, t *target) (prefix string) {
	_, hasBase := g.cfg.Groups[t.route.Group]
	leftWildcard := h.claim.groups != nil && !h.claim.listed && t.info.ModelName == ""
	switch {
	case h.base.group != "":
		prefix = h.base.prefix()
		if inURL, _ := g.cfg.baseIn(h.host, prefix); inURL != h.base.name {
			prefix = basePrefix + h.base.group // a member could not read this header's name in a path
		}
	case leftWildcard && hasBase && !t.info.Unrated && !suitsAnyGroup(h, t):
		prefix = basePrefix + t.route.Group // during an upgrade, a member may give the path to the wildcard
	}

	if t.route.StripPath {
		return prefix + t.route.Path
	}
	return prefix
}

// baseIn returns the name in the base URL at the start of a path, and its group. The group is empty
// if there is none.
func (s *Settings) baseIn(host, path string) (name, group string) {
	rest, ok := strings.CutPrefix(path, basePrefix)
	if !ok || len(s.Groups) == 0 {
		return "", ""
	}

	// A name such as meta-llama/Llama-3 spans several segments. Only an exact one can be told from
	// the rest of the path.
	name, _, _ = strings.Cut(rest, "/")
	for _, route := range s.Routes {
		for _, exact := range [...]string{route.Model, route.ServedModel} {
			if len(exact) > len(name) && fitsPath(exact, rest) {
				name = exact
			}
		}
	}
	return name, s.groupNamed(host, name)
}

// groupNamed returns the one among Settings.Groups that has a name, as its own or in a route for
// the host. It returns "" if there is none.
func (s *Settings) groupNamed(host, name string) string {
	if name == "" {
		return ""
	}
	if _, listed := s.Groups[name]; listed {
		return name
	}

	host = routing.HostOf(host)
	routes := slices.DeleteFunc(slices.Clone(s.Routes), func(route Route) bool { return !fitsHost(route.Host, host) })
	route, found := routeNaming(routes, name)
	group := cmp.Or(route.Group, s.Group)
	if _, listed := s.Groups[group]; !found || !listed {
		return ""
	}
	return group
}
