// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// target is where a request goes, and what its path allows there: the result of Resolve. The body
// can only narrow that, and is inspected once the request has been admitted.
type target struct {
	route Route
	// info has the name that has selected the route, and says whether the request may be balanced,
	// repeated or queued.
	info reqinfo.Info
	// routes are those whose models the request may list. It is nil unless this gate merges lists.
	routes []Route
	// search is nil unless the request looks for the group that has a job.
	search *jobSearch
	// stored is set if the request is for the gate's response store.
	stored bool
	// support is set for a request that an application gate needs in order to serve another.
	support bool
	// resolved is set unless this is only the default for the request's URL.
	resolved bool
}

// resolver has what Resolve reads. docs/reference/routing.md gives its order of precedence.
type resolver struct {
	*Gate
	head  *head
	names names
	key   *clientKey
	// lists reports whether the servers of a route list a model.
	lists func(route Route, model string) bool
}

// targetOn returns the target of a request that takes a route.
func (g *Gate) targetOn(route Route, h *head) target {
	info := h.info
	if path := route.serverPath(h.path); path != info.ServerPath {
		info = reqinfo.New(h.method, path, h.hasBody)
	}
	return target{route: route, info: g.classify(route, h, info)}
}

// resolve returns a request's target. start is the default for its URL, and support is
// target.support. search is nil unless the request has been at another group.
func (r resolver) resolve(start target, support bool, search *jobSearch) (target, *protocol.Failure) {
	h := r.head
	if name, unknown := r.unknownBase(h); unknown {
		start.info.ModelName = name // for the log
		return start, modelNotFound(h, name)
	}
	t, failure := r.byName(start)
	if failure != nil {
		return t, failure
	}

	if h.app != nil {
		t, failure = r.likeApp(t, support)
	} else {
		t = r.bySearch(r.byKey(t), search)
	}
	t.support = support
	t.stored = r.isForStore(h, &t)
	t.resolved = true

	// An application gate that chooses the server merges the lists itself.
	if t.search == nil && !h.app.choosesServer() {
		t.routes = r.key.usable(h.routes)
	}
	return t, failure
}

// byName returns the target that the request's name selects, or start if it has none.
func (r resolver) byName(start target) (target, *protocol.Failure) {
	h := r.head

	// If an application gate has renamed the model, the alias selects the route. renameModel then
	// enforces that route's model.
	if alias := h.app.aliasName(); alias != "" {
		i := routeFor(h.routes, alias)
		if i >= 0 && (h.routes[i].ServedModel != "" || r.shared.Cluster.Kind(h.routes[i].Group).NamesItsModel) {
			return r.named(h.routes[i], r.names.model), nil
		}
	}
	if route, found := routeNaming(h.routes, r.names.hint); found {
		return r.named(route, r.names.hint), nil
	}
	model := r.names.model
	if model == "" || len(h.routes) == 0 {
		return start, nil
	}
	if route, found := r.routeOf(model); found {
		return r.named(route, model), nil
	}

	// If the base URL or the path has selected the group, the name is left to it, as many clients
	// send a fixed one. It must not answer for another group's model.
	groupIsChosen := h.base.group != "" || h.claim.listed
	namesModel := func(route Route) bool { return route.names(model) || route.names(adapterOf(model)) }
	if groupIsChosen && !slices.ContainsFunc(r.cfg.Routes, namesModel) {
		return start, nil
	}
	start.info.ModelName = model // for the log
	return start, modelNotFound(h, model)
}

// named returns the target on a route that a name has selected.
func (r resolver) named(route Route, model string) target {
	t := r.targetOn(route, r.head)
	t.info.ModelName = model
	return t
}

// routeOf returns the route that matches a model, or else one to the first group that lists it, as
// it does an adapter.
func (r resolver) routeOf(model string) (_ Route, found bool) {
	h := r.head
	if i := routeFor(h.routes, model); i >= 0 {
		if h.routes[i].ServedModel == "" {
			return h.routes[i], true
		}
		// A route with aliases may have matched a name that another route is meant for.
		return ownRoute(h.routes, h.routes[i], model), true
	}

	// Ask all groups at the same time.
	routes := onePerGroup(h.routes)
	listed := make([]bool, len(routes))
	var lookups sync.WaitGroup
	for i, route := range routes {
		if !r.reservedElsewhere(h, route.Group, model) {
			lookups.Go(func() { listed[i] = r.lists(route, model) })
		}
	}
	lookups.Wait()

	first := slices.Index(listed, true)
	if first < 0 {
		return Route{}, false
	}
	route := ownRoute(h.routes, routes[first], model)
	route.ServedModel = "" // the server knows the name, so it is no alias
	return route, true
}

// byKey sends a request that names no model to the first group that its key may use, if it may not
// use the default one. A health check stays, and passes as it would without a key.
func (r resolver) byKey(t target) target {
	h := r.head
	if t.info.ModelName != "" || r.key.policy.Allows(t.route.Group) || h.isBareHealthCheck() {
		return t
	}
	routes := r.key.usable(h.routes)
	if i := slices.IndexFunc(routes, h.claim.admits); i >= 0 {
		return r.targetOn(routes[i], h)
	}
	return t
}

// choices returns one of routes to each group that could serve a request which names no model.
// current is first.
func (h *head) choices(current Route, routes []Route) []Route {
	chosen := []Route{current}
	for _, route := range onePerGroup(routes) {
		if route.Group != current.Group && h.claim.admits(route) {
			chosen = append(chosen, route)
		}
	}
	return chosen
}

// modelNotFound refuses a request for a model that it cannot reach.
func modelNotFound(h *head, model string) *protocol.Failure {
	reason := fmt.Sprintf("model %.200q not found: see /v1/models", model)
	if h.base.group != "" {
		reason = fmt.Sprintf("model %.200q not found at %.200s: see %.200[2]s/v1/models", model, h.base.prefix())
	}
	return &protocol.Failure{Status: http.StatusNotFound, Rejection: "model", Reason: reason, Code: "model_not_found"}
}
