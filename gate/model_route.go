// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

const (
	// modelPath precedes a model's name in a request for its description.
	modelPath = "/v1/models/"
	// ollamaShow is Ollama's form of that request. The Ollama CLI puts the model in the field
	// "name".
	ollamaShow = "/api/show"
)

// fitsModel reports whether a route's Model matches a name. Ollama's default tag is optional.
func fitsModel(want, name string) bool {
	if prefix, ok := strings.CutSuffix(want, "*"); ok || want == "" {
		return strings.HasPrefix(name, prefix)
	}
	return strings.TrimSuffix(want, ":latest") == strings.TrimSuffix(name, ":latest")
}

// routeFor returns the index of the first route that matches a model, or -1.
func routeFor(routes []Route, model string) int {
	return slices.IndexFunc(routes, func(r Route) bool { return fitsModel(r.Model, model) })
}

// serves reports whether a model is the one behind a route's aliases.
func (r Route) serves(model string) bool {
	return r.ServedModel != "" && fitsModel(r.ServedModel, model)
}

// adapterOf returns ADAPTER for SGLang's BASE:ADAPTER, and any other name unchanged.
func adapterOf(model string) string {
	if _, adapter, _ := strings.Cut(model, ":"); adapter != "" {
		return adapter
	}
	return model
}

// ownRoute returns the route of r's group that is meant for a model, or else r. A client must not
// escape that route's limits with the server's own name for the model.
func ownRoute(routes []Route, r Route, model string) Route {
	if r.serves(model) {
		return r
	}
	adapter := adapterOf(model)
	for _, meant := range []func(Route) bool{
		func(o Route) bool { return o.serves(model) },
		func(o Route) bool { return adapter != model && (o.serves(adapter) || o.Model == adapter) },
	} {
		if i := slices.IndexFunc(routes, func(o Route) bool { return o.Group == r.Group && meant(o) }); i >= 0 {
			return routes[i]
		}
	}
	return r
}

// reserved reports whether only routes for other hosts or paths name a model of a group.
func (g *Gate) reserved(x *request, group, model string) bool {
	names := func(r Route) bool {
		fits := func(name string) bool {
			return r.serves(name) || strings.TrimSuffix(r.Model, "*") != "" && fitsModel(r.Model, name)
		}
		return cmp.Or(r.Group, g.cfg.Group) == group && (fits(model) || fits(adapterOf(model)))
	}
	return !names(x.route) && !slices.ContainsFunc(x.byModel, names) && slices.ContainsFunc(g.cfg.Routes, names)
}

// routeByModel selects among the routes that differ by model, if the request names one.
func (s *checker) routeByModel() *protocol.Failure {
	x := s.x
	if len(x.byModel) == 0 || x.GRPC {
		return nil
	}
	model, f := s.findModel()
	if model == "" {
		return f
	}
	if i := routeFor(x.byModel, model); i >= 0 && x.byModel[i].ServedModel != "" {
		x.setRoute(ownRoute(x.byModel, x.byModel[i], model), s.r)
	} else if i >= 0 {
		x.setRoute(x.byModel[i], s.r)
	} else if r, ok := s.routeByListing(model); ok {
		x.setRoute(r, s.r)
	} else {
		return x.Reject("model", &protocol.Failure{
			Status: http.StatusNotFound,
			Reason: fmt.Sprintf("model %.200q not found: see /v1/models", model),
			Code:   "model_not_found",
		})
	}
	x.Info.ModelName = model
	return nil
}

// routeByListing returns a route to the first group that lists a model which no route names, such
// as an adapter.
func (s *checker) routeByListing(model string) (Route, bool) {
	var routes []Route // one of each group, with limits if it has any
	for _, r := range s.x.byModel {
		if i := slices.IndexFunc(routes, func(o Route) bool { return o.Group == r.Group }); i < 0 {
			routes = append(routes, r)
		} else if r.Clients != nil && routes[i].Clients == nil {
			routes[i] = r
		}
	}
	listed := make([]bool, len(routes))
	var lookups sync.WaitGroup
	for i, r := range routes {
		if !s.reserved(s.x, r.Group, model) {
			lookups.Go(func() { listed[i], _ = s.serverLists(r, model) })
		}
	}
	lookups.Wait()
	i := slices.Index(listed, true)
	if i < 0 {
		return Route{}, false
	}
	r := ownRoute(s.x.byModel, routes[i], model)
	r.ServedModel = ""
	return r, true
}

// findModel returns the model that a request names in its path, its query or its body, or "".
func (s *checker) findModel() (model string, _ *protocol.Failure) {
	x := s.x
	r := s.r
	if model, ok := strings.CutPrefix(x.Info.ServerPath, modelPath); ok {
		return model, nil
	}
	var err error
	if x.Info.ServerPath == "/v1/realtime" && r.URL.Query().Has("model") {
		if model, err = reqinfo.OneModel(r.URL.Query()["model"]); err != nil {
			return "", protocol.BadRequest(err)
		}
		return model, nil
	}
	if !x.mayNameModel(r) {
		return "", nil
	}
	missing := func() bool {
		model, err = s.fields.Model(r.Header.Get("Content-Type"), x.Body.Kept)
		if model == "" && x.Info.ServerPath == ollamaShow {
			model = gjson.GetBytes(x.Body.Kept, "name").Str
		}
		return model == "" && err == nil
	}
	switch f := s.readBody(missing); {
	case f != nil:
		return "", f
	case s.unreadable != nil:
		return "", s.unreadable
	case missing() && !x.Body.Ended.Load():
		return "", s.notBuffered(x.Body, "the part of a request before its model")
	case err != nil:
		return "", protocol.BadRequest(err)
	}
	return model, nil
}

// mayNameModel reports whether a request's body may select a route. File uploads and administrative
// requests do not.
func (x *request) mayNameModel(r *http.Request) bool {
	path := x.Info.ServerPath
	isJSON := strings.HasPrefix(r.Header.Get("Content-Type"), "application/json")
	other := strings.HasPrefix(path, "/v1/images/") ||
		isJSON && (strings.HasPrefix(path, "/v1/") || path == "/invocations")
	return r.Method == http.MethodPost &&
		r.ContentLength != 0 &&
		(x.Info.Repeatable || x.Info.Dialect == dialect.Responses || other)
}
