// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

const (
	// modelPath precedes a model's name in a request for its description.
	modelPath = "/v1/models/"
	// ollamaShow is Ollama's form of that request. The Ollama CLI puts the model in the field
	// "name".
	ollamaShow = "/api/show"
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
func (g *Gate) reservedElsewhere(call *request, group, model string) bool {
	namesModel := func(route Route) bool {
		counts := call.base != "" || cmp.Or(route.Group, g.cfg.Group) == group
		return counts && (route.names(model) || route.names(adapterOf(model)))
	}
	if namesModel(call.route) || slices.ContainsFunc(call.byModel, namesModel) {
		return false
	}
	return slices.ContainsFunc(g.cfg.Routes, namesModel)
}

// routeByModel selects among the routes that differ by model, if the request names one.
func (c *checker) routeByModel() *protocol.Failure {
	failure := c.findRoute()
	c.call.routed = failure == nil
	return failure
}

func (c *checker) findRoute() *protocol.Failure {
	call := c.call
	if len(call.byModel) == 0 || (len(call.owners) == 1 && !c.passesEverywhere()) {
		return nil // no name could lead to another group
	}
	if call.GRPC {
		if call.hasChoice() {
			c.routeByHint(c.hintInMessage())
		}
		return nil
	}

	// A request for a model's description is strict about the name, and may have an alias.
	inPath := hintInPath(call.Info.ServerPath)
	describes := call.Info.ServerPath == modelPath+inPath && c.r.Method != http.MethodPost
	if !describes && c.routeByHint(inPath) {
		return nil
	}
	return c.routeByContent()
}

// hasChoice reports whether the request's routes lead to several groups.
func (call *request) hasChoice() bool {
	return slices.ContainsFunc(call.byModel, func(route Route) bool { return route.Group != call.Group })
}

// routeByContent is routeByModel for a request whose path has selected no route.
func (c *checker) routeByContent() *protocol.Failure {
	call := c.call
	model, failure := c.findModel()
	if failure != nil {
		return failure
	}
	if model != "" {
		return c.routeByName(model)
	}

	// The API has no place for a model, or the client has left it empty. Look for a hint.
	if c.routeByHint(hintIn(c.r.URL.RawQuery)) || call.Body != nil || !call.hasChoice() {
		return nil
	}
	model, failure = c.hintInBody()
	c.routeByHint(model)
	return failure
}

// routeByName takes the route for the model of a known API, and refuses a name that has none.
func (c *checker) routeByName(model string) *protocol.Failure {
	call := c.call
	route, found := c.selectRoute(model)
	if found {
		call.setRoute(route, c.r)
		call.Info.ModelName = model
		return nil
	}

	// If the base URL or the path has selected the group, the name is left to it, as many clients
	// send a fixed one. It must not answer for another group's model.
	groupIsChosen := call.base != "" || call.owners != nil
	namesModel := func(route Route) bool { return route.names(model) || route.names(adapterOf(model)) }
	if groupIsChosen && !slices.ContainsFunc(c.cfg.Routes, namesModel) {
		return nil
	}
	return call.modelNotFound(model)
}

// selectRoute returns the route that matches a model, or else one to a group that lists it.
func (c *checker) selectRoute(model string) (_ Route, found bool) {
	call := c.call
	i := routeFor(call.byModel, model)
	if i < 0 {
		return c.routeByListing(model)
	}
	route := call.byModel[i]

	// A route with aliases may have matched a name that another route is meant for.
	if route.ServedModel != "" {
		route = ownRoute(call.byModel, route, model)
	}
	return route, true
}

// routeByListing returns a route to the first group that lists a model which no route names, such
// as an adapter.
func (c *checker) routeByListing(model string) (_ Route, found bool) {
	call := c.call
	routes := onePerGroup(call.byModel)

	// Ask all groups at the same time.
	listed := make([]bool, len(routes))
	var lookups sync.WaitGroup
	for i, route := range routes {
		if !c.reservedElsewhere(call, route.Group, model) {
			lookups.Go(func() { listed[i], _ = c.serverLists(route, model) })
		}
	}
	lookups.Wait()

	first := slices.Index(listed, true)
	if first < 0 {
		return Route{}, false
	}
	route := ownRoute(call.byModel, routes[first], model)
	route.ServedModel = "" // the server knows the name, so it is no alias
	return route, true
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

// findModel returns the model that a request of a known API names in its path, its query or its
// body, or "".
func (c *checker) findModel() (string, *protocol.Failure) {
	call := c.call
	if model, inPath := strings.CutPrefix(call.Info.ServerPath, modelPath); inPath {
		if c.r.Method == http.MethodPost || hintInPath(call.Info.ServerPath) != model {
			return "", nil // the path belongs to another API, and has only a hint
		}
		return model, nil
	}

	if call.Info.ServerPath == "/v1/realtime" && c.r.URL.Query().Has("model") {
		model, err := reqinfo.OneModel(c.r.URL.Query()["model"])
		if err != nil {
			return "", protocol.BadRequest(err)
		}
		return model, nil
	}

	if !call.mayNameModel(c.r) {
		return "", nil
	}
	return c.readModel()
}

// mayNameModel reports whether a request's body may select a route. File uploads and administrative
// requests do not.
func (call *request) mayNameModel(r *http.Request) bool {
	if r.Method != http.MethodPost || r.ContentLength == 0 {
		return false
	}

	// Known inference requests name a model whatever their content type, which may be a form. Other
	// API requests do so only in JSON.
	path := call.Info.ServerPath
	if hasNoModelField(path) {
		return false
	}
	if call.knownInference || call.Info.Dialect == dialect.Responses || strings.HasPrefix(path, "/v1/images/") {
		return true
	}
	isJSON := strings.HasPrefix(r.Header.Get("Content-Type"), "application/json")
	return isJSON && call.owners == nil && (strings.HasPrefix(path, "/v1/") || path == "/invocations")
}

// hasNoModelField reports whether a path belongs to Text Embeddings Inference's own API.
func hasNoModelField(path string) bool {
	return path == "/embed" || strings.HasPrefix(path, "/embed_") || path == "/similarity" || path == "/decode"
}
