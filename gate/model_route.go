// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"fmt"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
)

// maxModelName bounds the name that is read from a form.
const maxModelName = 1 << 10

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
func (g *Gate) routeByModel(x *exchange, r *http.Request, w *reply) *failure {
	if len(x.byModel) == 0 || x.grpc {
		return nil
	}
	model, inPath := strings.CutPrefix(x.upstreamPath(r), "/v1/models/")
	if model == "/v1/realtime" && r.URL.Query().Has("model") {
		model = r.URL.Query().Get("model")
	} else if !inPath {
		if !x.mayNameModel(r) {
			return nil
		}
		var f *failure
		if model, f = g.readModel(x, r, w); model == "" {
			return f
		}
	}
	i := routeFor(x.byModel, model)
	if i < 0 {
		return g.rejected(x, "model", &failure{status: http.StatusNotFound, reason: fmt.Sprintf("model %.200q not found: see /v1/models", model), code: "model_not_found"})
	}
	x.Route = x.byModel[i]
	x.Endpoint = dialect.Lookup(r.Method, x.upstreamPath(r))
	return nil
}

// mayNameModel reports whether a request's body may select a route. File uploads and administrative requests do not.
func (x *exchange) mayNameModel(r *http.Request) bool {
	path, isJSON := x.upstreamPath(r), strings.HasPrefix(r.Header.Get("Content-Type"), "application/json")
	other := strings.HasPrefix(path, "/v1/images/") || isJSON && (strings.HasPrefix(path, "/v1/") || path == "/invocations")
	return r.Method == http.MethodPost && r.ContentLength != 0 && (x.Repeatable || x.Dialect == dialect.Responses || other)
}

// readModel buffers the body to find its model, and lets the next stage read it from the start.
func (g *Gate) readModel(x *exchange, r *http.Request, w *reply) (string, *failure) {
	limits := g.cfg.Limits
	b := &body{src: newUpload(r, w.control, x, limits.Slow), limit: limits.KeptBody, total: limits.KeptBytes, budget: &g.kept}
	defer b.settle()
	x.expects = false // net/http sends 100 Continue at the first read
	b.readAll()
	model := modelIn(r.Header.Get("Content-Type"), b.kept)
	again, err := b.attempt()
	switch partial := model == "" && !b.ended.Load(); {
	case x.slow.Load():
		return "", &failure{status: http.StatusRequestTimeout, reason: errSlow.Error()}
	case b.broken():
		return "", &failure{status: http.StatusBadRequest, reason: "the request body is truncated or malformed"}
	case partial && b.read >= b.limit:
		return "", &failure{status: http.StatusRequestEntityTooLarge, reason: fmt.Sprintf("the first %d bytes of the request name no model (see kept_body in gate.limits)", b.limit)}
	case partial || err != nil:
		return "", failureIf(true, "the gate's buffer for request bodies is full")
	}
	r.Body = again
	return model, nil
}

// modelIn returns the model of a JSON request or a form, or "". The body may be incomplete.
func modelIn(contentType string, body []byte) string {
	kind, params, _ := mime.ParseMediaType(contentType) // servers take JSON under any type
	if kind != "multipart/form-data" {
		return gjson.GetBytes(body, "model").Str
	}
	for form := multipart.NewReader(bytes.NewReader(body), params["boundary"]); ; {
		part, err := form.NextRawPart()
		if err != nil {
			return ""
		} else if part.FormName() == "model" {
			name, _ := io.ReadAll(io.LimitReader(part, maxModelName))
			return string(name)
		}
	}
}
