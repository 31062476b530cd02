// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"slices"
	"strings"
)

// withoutDefaultTag removes Ollama's default tag, which is optional, from a model's name.
func withoutDefaultTag(model string) string { return strings.TrimSuffix(model, ":latest") }

// fitsModel reports whether a route's Model matches a name.
func fitsModel(pattern, model string) bool {
	if pattern == "" {
		return true
	}
	if prefix, wildcard := strings.CutSuffix(pattern, "*"); wildcard {
		return strings.HasPrefix(model, prefix)
	}
	return withoutDefaultTag(pattern) == withoutDefaultTag(model)
}

// routeFor returns the index of the first route that matches a model, or -1.
func routeFor(routes []Route, model string) int {
	return slices.IndexFunc(routes, func(route Route) bool { return fitsModel(route.Model, model) })
}

// serves reports whether a model is the one behind a route's aliases.
func (r Route) serves(model string) bool {
	return r.ServedModel != "" && fitsModel(r.ServedModel, model)
}

// names reports whether a route names a model, in ServedModel or in Model. A Model that matches
// everything names none.
func (r Route) names(model string) bool {
	matchesAll := r.Model == "" || r.Model == "*"
	return r.serves(model) || (!matchesAll && fitsModel(r.Model, model))
}

// adapterOf returns ADAPTER for SGLang's BASE:ADAPTER, and any other name unchanged.
func adapterOf(model string) string {
	if _, adapter, _ := strings.Cut(model, ":"); adapter != "" {
		return adapter
	}
	return model
}

// ownRoute returns the route that has a model as its ServedModel, among those to the matched
// route's group. If there is none, it returns matched. Otherwise a client could escape the limits
// of an alias's route by asking for the server's own name for the model.
func ownRoute(routes []Route, matched Route, model string) Route {
	if matched.serves(model) {
		return matched
	}
	for _, route := range routes {
		if route.Group == matched.Group && route.serves(model) {
			return route
		}
	}

	// For BASE:ADAPTER, look for the adapter's route.
	adapter := adapterOf(model)
	if adapter == model {
		return matched
	}
	for _, route := range routes {
		if route.Group == matched.Group && (route.serves(adapter) || route.Model == adapter) {
			return route
		}
	}
	return matched
}

// reservedElsewhere reports whether a group's model is meant for other clients: some route names
// it, but none of the routes that match this request's host and path. At a base URL, that may also
// be a route to another group, whose model this group's servers have too.
func (g *Gate) reservedElsewhere(h *head, group, model string) bool {
	namesModel := func(route Route) bool {
		counts := h.base.group != "" || cmp.Or(route.Group, g.cfg.Group) == group
		return counts && (route.names(model) || route.names(adapterOf(model)))
	}
	if namesModel(h.route) || slices.ContainsFunc(h.routes, namesModel) {
		return false
	}
	return slices.ContainsFunc(g.cfg.Routes, namesModel)
}

// onePerGroup returns one route of each group: the first with client limits, or else the first.
func onePerGroup(routes []Route) []Route {
	var chosen []Route
	for _, route := range routes {
		i := slices.IndexFunc(chosen, func(other Route) bool { return other.Group == route.Group })
		switch {
		case i < 0:
			chosen = append(chosen, route)
		case route.Clients != nil && chosen[i].Clients == nil:
			chosen[i] = route
		}
	}
	return chosen
}

// routeNaming returns the route that has a model in Model, or else in ServedModel.
func routeNaming(routes []Route, model string) (_ Route, found bool) {
	if model == "" {
		return Route{}, false
	}
	if i := routeFor(routes, model); i >= 0 && routes[i].names(model) {
		return ownRoute(routes, routes[i], model), true
	}
	if i := slices.IndexFunc(routes, func(route Route) bool { return route.serves(model) }); i >= 0 {
		return routes[i], true
	}
	return Route{}, false
}
