// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// ownPaths is Settings.Groups, parsed: the requests that a group's servers have besides the known
// APIs. It does not change.
type ownPaths struct {
	// groups are those that have paths, in the order of their routes.
	groups []string
	rules  map[string]groupRules
	// all has the rules of all groups, so that one search rules out most requests.
	all inference.Rules
}

// groupRules is GroupPaths, parsed.
type groupRules struct {
	once      inference.Rules
	stateless inference.Rules
}

// newOwnPaths ignores errors, because Validate has accepted the settings.
func newOwnPaths(settings *Settings) *ownPaths {
	var order []string
	for _, route := range settings.allRoutes() {
		order = append(order, route.Group)
	}
	order = append(order, slices.Sorted(maps.Keys(settings.Groups))...)

	own := &ownPaths{rules: map[string]groupRules{}}
	for _, group := range order {
		var rules groupRules
		rules.once, _ = inference.Parse(settings.Groups[group].Paths...)
		rules.stateless, _ = inference.Parse(settings.Groups[group].Stateless...)
		if len(rules.once)+len(rules.stateless) == 0 || slices.Contains(own.groups, group) {
			continue
		}
		own.groups = append(own.groups, group)
		own.rules[group] = rules
		own.all = slices.Concat(own.all, rules.once, rules.stateless)
	}
	return own
}

// has reports whether a request is one of a group's own.
func (o *ownPaths) has(group, method, path string) bool {
	rules := o.rules[group]
	return rules.once.Matches(method, path) || rules.stateless.Matches(method, path)
}

// literals returns how many segments of a request's path a group spells out, or -1.
func (o *ownPaths) literals(group, method, path string) int {
	rules := o.rules[group]
	return max(rules.once.Literals(method, path), rules.stateless.Literals(method, path))
}

// owners returns the groups that have a request as their own, or nil.
func (o *ownPaths) owners(method, path string) []string {
	if !o.all.Matches(method, path) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(o.groups), func(group string) bool { return !o.has(group, method, path) })
}

// isOwnServer reports whether a group runs a program of which the gate knows only what the operator
// says. A group that lists no path leaves that to the known APIs if its route is not protected, or if
// its program was written for hastate.
func (g *Gate) isOwnServer(route Route) bool {
	kind := g.shared.Cluster.KindName(route.Group)
	if local := g.server.Server(route.Group); local != nil && kind == "" {
		kind = local.Kind
	}
	_, listsPaths := g.own.rules[route.Group]
	isPlain := kind == "http" || kind == "tcp" || kind == "grpc-health" // an InstanceService names its own kind
	return kind != "" && (listsPaths || (route.Protect && isPlain)) && kinds.Of(kind).Generic
}

// takesOnlyListed reports whether a request is closed to a route's servers unless their group lists it.
func (g *Gate) takesOnlyListed(route Route, method, path string) bool {
	rules, listsPaths := g.own.rules[route.Group]
	if path == "/" && (rules.once.OpenAll(method) || rules.stateless.OpenAll(method)) {
		return false // /** does not claim GET /, but it does open it
	}
	return listsPaths && route.Protect && g.isOwnServer(route) && !inference.Unmistakable(method, path)
}

// classify applies what a group says about a request, which overrides what the gate knows about the
// path. If both lists match, the more specific pattern decides.
func (g *Gate) classify(route Route, h *head, info reqinfo.Info) reqinfo.Info {
	rules := g.own.rules[route.Group]
	asOnce := rules.once.Specificity(h.method, info.ServerPath)
	asStateless := rules.stateless.Specificity(h.method, info.ServerPath)
	switch {
	case info.Unrated || h.method == http.MethodOptions:
	case asStateless > asOnce:
		info.SetStateless()
		info.Slotless = info.Slotless && !g.isOwnServer(route) // its /decode may be its main work
	case asOnce > 0 || (!h.reads() && g.isOwnServer(route)):
		info.SetOnce()
	}
	if h.webSocket {
		info.Stateless = false
		info.Repeatable = false
	}

	switch h.method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		info.Idempotent = !h.grpc && !h.webSocket && (!info.RunsOnce || h.hasIdempotencyKey)
	default:
		info.Idempotent = h.hasIdempotencyKey
	}
	return info
}

// claim says which groups a path leads to if its request names no model.
type claim struct {
	// groups is nil if the path leads to any group.
	groups []string
	// listed is set if they have the path as their own.
	listed bool
}

// admits reports whether a request that names no model may take a route.
func (c claim) admits(route Route) bool {
	return c.groups == nil || slices.Contains(c.groups, route.Group)
}

// claimOn returns the claim on a request's path.
func (g *Gate) claimOn(h *head) claim {
	if len(g.own.groups) == 0 {
		return claim{}
	}
	path := h.info.ServerPath
	owners := g.own.owners(h.method, path)
	if owners == nil && !g.takesOnlyListed(h.route, h.method, path) {
		return claim{}
	}

	// A pattern claims a path that other models have too only if it spells out as much as the API does.
	standard := inference.StandardLiterals(h.method, path)
	if strings.HasPrefix(path, basePrefix) {
		standard = 1
	}
	isAlone := !h.hasChoice() && slices.Contains(owners, h.route.Group)
	spelled := slices.DeleteFunc(slices.Clone(owners), func(group string) bool {
		return !isAlone && g.own.literals(group, h.method, path) < standard
	})
	if len(spelled) > 0 {
		return claim{groups: spelled, listed: true}
	}

	// It goes to the servers that are known to have such paths, and only without any to a wildcard.
	var known []string
	for _, route := range onePerGroup(append([]Route{h.route}, h.routes...)) {
		if !slices.Contains(owners, route.Group) && !g.isOwnServer(route) {
			known = append(known, route.Group)
		}
	}
	if known == nil {
		return claim{groups: owners}
	}
	return claim{groups: known}
}

// routeByPath returns the claim on a request's path, and a default route that the claim admits.
// Among several, it keeps the current one if it can.
func (g *Gate) routeByPath(h *head) (Route, claim) {
	claimed := g.claimOn(h)
	if claimed.admits(h.route) {
		return h.route, claimed
	}

	// Prefer the routes that match the request anyway.
	if i := slices.IndexFunc(h.routes, claimed.admits); i >= 0 {
		return h.routes[i], claimed
	}

	// A group that the client, or a route for the host or path, has chosen stays.
	if h.named || h.base.group != "" || !h.route.matchesAnyURL() {
		return h.route, claim{}
	}
	route, _ := g.cfg.route(claimed.groups[0], h.host, h.path)
	return route, claimed
}

// pathDecides reports whether a request goes to the one group that lists its path, whatever it names.
// A wildcard that may have caught another model's mistyped request does not decide.
func (g *Gate) pathDecides(h *head) bool {
	if !h.claim.listed || len(h.claim.groups) != 1 || g.passesEverywhere(h) {
		return false
	}
	rules, path := g.own.rules[h.claim.groups[0]], h.info.ServerPath
	return !h.hasChoice() || rules.once.MatchesAsOwn(h.method, path) || rules.stateless.MatchesAsOwn(h.method, path)
}

// passesEverywhere reports whether the request's path may be open on other routes than those of the
// groups that list it.
func (g *Gate) passesEverywhere(h *head) bool {
	return inference.Allowed(h.method, h.info.ServerPath, g.admission.allowed)
}
