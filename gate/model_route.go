// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

const (
	// modelPath precedes a model's name in a request for its description.
	modelPath = "/v1/models/"
	// ollamaShow is Ollama's form of that request. The Ollama CLI puts the model in the field "name".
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

// routeByModel selects among the routes that differ by model, if the request names one.
func (s *screening) routeByModel() *failure {
	x := s.x
	if len(x.byModel) == 0 || x.grpc {
		return nil
	}
	model, f := s.findModel()
	if model == "" {
		return f
	}
	if i := routeFor(x.byModel, model); i >= 0 {
		x.Route = x.byModel[i]
	} else if r, ok := s.routeByListing(model); ok {
		x.Route = r
	} else {
		return s.rejected(x, "model", &failure{status: http.StatusNotFound, reason: fmt.Sprintf("model %.200q not found: see /v1/models", model), code: "model_not_found"})
	}
	x.Info = x.describe(s.r)
	x.ModelName = model
	return nil
}

// routeByListing returns a route to the first group that lists a model which no route names, such as an adapter.
func (s *screening) routeByListing(model string) (Route, bool) {
	// Another spelling of a model must not escape its route's limits.
	rank := func(r Route) int {
		return slices.Index([]bool{r.ServedModel != "" && fitsModel(r.ServedModel, model), r.Clients != nil, true}, true)
	}
	var routes []Route // the best one of each group
	for _, r := range s.x.byModel {
		if i := slices.IndexFunc(routes, func(o Route) bool { return o.Group == r.Group }); i < 0 {
			routes = append(routes, r)
		} else if rank(r) < rank(routes[i]) {
			routes[i] = r
		}
	}
	listed := make([]bool, len(routes))
	var lookups sync.WaitGroup
	for i, r := range routes {
		lookups.Go(func() { listed[i], _ = s.serverLists(r, model) })
	}
	lookups.Wait()
	i := slices.Index(listed, true)
	if i < 0 {
		return Route{}, false
	}
	routes[i].ServedModel = ""
	return routes[i], true
}

// findModel returns the model that a request names in its path, its query or its body, or "".
func (s *screening) findModel() (model string, _ *failure) {
	x, r := s.x, s.r
	if model, ok := strings.CutPrefix(x.ServerPath, modelPath); ok {
		return model, nil
	}
	var err error
	if x.ServerPath == "/v1/realtime" && r.URL.Query().Has("model") {
		if model, err = reqinfo.OneModel(r.URL.Query()["model"]); err != nil {
			return "", badRequest(err)
		}
		return model, nil
	} else if !x.mayNameModel(r) {
		return "", nil
	}
	missing := func() bool {
		model, err = s.fields.Model(r.Header.Get("Content-Type"), x.body.kept)
		if model == "" && x.ServerPath == ollamaShow {
			model = gjson.GetBytes(x.body.kept, "name").Str
		}
		return model == "" && err == nil
	}
	switch f := s.readBody(missing); {
	case f != nil:
		return "", f
	case s.unreadable != nil:
		return "", s.unreadable
	case missing() && !x.body.ended.Load():
		return "", s.notBuffered(x.body, "the part of a request before its model")
	case err != nil:
		return "", badRequest(err)
	}
	return model, nil
}

// mayNameModel reports whether a request's body may select a route. File uploads and administrative requests do not.
func (x *exchange) mayNameModel(r *http.Request) bool {
	path, isJSON := x.ServerPath, strings.HasPrefix(r.Header.Get("Content-Type"), "application/json")
	other := strings.HasPrefix(path, "/v1/images/") || isJSON && (strings.HasPrefix(path, "/v1/") || path == "/invocations")
	return r.Method == http.MethodPost && r.ContentLength != 0 && (x.Repeatable || x.Dialect == dialect.Responses || other)
}
