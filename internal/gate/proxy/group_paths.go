// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"maps"
	"net/http"
	"slices"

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

// owners returns the groups that have a request as their own, or nil.
func (o *ownPaths) owners(method, path string) []string {
	if !o.all.Matches(method, path) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(o.groups), func(group string) bool { return !o.has(group, method, path) })
}

// classify applies what a group says about a request, which overrides what the gate knows about the
// path. If both lists match, the more specific pattern decides. It reports whether the request must
// run only once.
func (o *ownPaths) classify(group, method string, info *reqinfo.Info) (once bool) {
	rules, hasPaths := o.rules[group]
	if !hasPaths || info.Unrated || method == http.MethodOptions {
		return false
	}
	asOnce := rules.once.Specificity(method, info.ServerPath)
	asStateless := rules.stateless.Specificity(method, info.ServerPath)
	switch {
	case asStateless > asOnce:
		info.SetStateless()
	case asOnce > 0:
		info.SetOnce()
		return true
	}
	return false
}

// routeByPath directs a request to a group that has it as its own. Among several, it keeps the
// default if it can. A model's name may still select another route.
func (g *Gate) routeByPath(call *request, r *http.Request) {
	call.owners = g.own.owners(r.Method, call.Info.ServerPath)
	if call.owners == nil || slices.Contains(call.owners, call.Group) {
		return
	}

	// Prefer the routes that match the request anyway.
	for _, route := range call.byModel {
		if slices.Contains(call.owners, route.Group) {
			call.setRoute(route, r)
			return
		}
	}

	// A group that the client, or a route for the host or path, has chosen stays.
	if call.Named || call.base != "" || !call.route.matchesAnyURL() {
		call.owners = nil
		return
	}
	route, _ := g.cfg.route(call.owners[0], r.Host, r.URL.Path)
	call.setRoute(route, r)
}

// passesEverywhere reports whether the request's path is open on every group's routes, and not only
// on those of its owners.
func (c *checker) passesEverywhere() bool {
	return inference.Allowed(c.r.Method, c.call.Info.ServerPath, c.admission.allowed)
}

// choices returns one route to each group that could serve a request which names no model. The
// request's current route is first.
func (call *request) choices() []Route {
	routes := []Route{call.route}
	for _, route := range onePerGroup(call.byModel) {
		if route.Group != call.Group && call.mayDefaultTo(route) {
			routes = append(routes, route)
		}
	}
	return routes
}

// mayDefaultTo reports whether a request that names no model may take a route: its path is no
// group's own, or it is that route's group's.
func (call *request) mayDefaultTo(route Route) bool {
	return call.owners == nil || slices.Contains(call.owners, route.Group)
}
