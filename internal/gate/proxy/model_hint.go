// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"mime"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// A hint is a name that selects a route only if a route has it. Any other is left to the server,
// which may have more models than the routes know, or mean something else by the field. The gate
// never replaces a hint.

const encodedForm = "application/x-www-form-urlencoded"

// routeByHint takes the route that names a model, and reports whether there is one.
func (c *checker) routeByHint(model string) bool {
	call := c.call
	route, found := routeNaming(call.byModel, model)
	if found {
		call.setRoute(route, c.r)
		call.Info.ModelName = model
	}
	return found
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

// pathsWithModel are the prefixes that a model's name follows in the Open Inference Protocol and at
// TorchServe.
var pathsWithModel = []string{"/v2/models/", "/v2/repository/models/", "/predictions/", "/explanations/"}

// hintInPath returns the model in a path, or "".
func hintInPath(path string) string {
	for _, prefix := range pathsWithModel {
		if rest, ok := strings.CutPrefix(path, prefix); ok {
			model, _, _ := strings.Cut(rest, "/")
			return model
		}
	}

	// TensorFlow Serving and KServe have /v1/models/NAME[/versions/N]:VERB.
	model, ok := strings.CutPrefix(path, modelPath)
	if !ok {
		return ""
	}
	for _, suffix := range [...]string{":predict", ":explain", ":classify", ":regress", "/metadata"} {
		model = strings.TrimSuffix(model, suffix)
	}
	model, _, _ = strings.Cut(model, "/versions/")
	return model
}

// hintIn returns the model in a query or a URL-encoded form, or "" unless it has exactly one.
func hintIn(encoded string) string {
	if !strings.Contains(encoded, "model=") {
		return ""
	}
	values, _ := url.ParseQuery(encoded) // the server judges the parts that are malformed
	if !values.Has("model") {
		return ""
	}
	model, _ := reqinfo.OneModel(values["model"])
	return model
}

// hintInBody returns the model in the JSON body or the form of a request that is not known to have
// one, or "". The search refuses only an upload that has failed, but see lateHintCheck.
func (c *checker) hintInBody() (string, *protocol.Failure) {
	call := c.call
	if call.Length == 0 || isUpgrade(c.r) {
		return "", nil
	}

	// Any other body of unknown length may be a stream whose client waits for the response. But if
	// inspect reads it anyway, the next gate gets it with a length, and must find the same route.
	// curl and fetch send JSON under the last two types by default.
	kind, _, _ := mime.ParseMediaType(c.r.Header.Get("Content-Type"))
	document := kind == "application/json" || strings.HasSuffix(kind, "+json") || kind == "multipart/form-data"
	getsLength := call.Length > 0 || call.mayMove()
	mayBeDocument := getsLength && (kind == "" || kind == encodedForm || kind == "text/plain")
	if !document && !mayBeDocument {
		return "", nil
	}

	c.tolerant = true
	model, failure := c.readModel()
	if failure != nil {
		if c.unreadable == nil {
			c.takeAppGroup()
			c.checkLateHint = c.lateHintCheck(failure)
		}
		return "", call.uploadFailure()
	}
	if model == "" && kind == encodedForm {
		form, _ := call.Body.Whole(call.Length) // nil if it is too large
		model = hintIn(string(form))
	}
	return model, nil
}

// takeAppGroup takes the route to the group that an application gate has selected, if the request
// could name it. That gate may have had room for the whole body.
func (c *checker) takeAppGroup() {
	call := c.call
	if call.app == nil || call.app.group == call.Group {
		return
	}
	for _, route := range onePerGroup(call.byModel) {
		if route.Group == call.app.group {
			call.setRoute(route, c.r)
		}
	}
}

// lateHintCheck is for a body that is sent on before the search for its model has ended. The check
// returns failure once the body names a model of another group, which aborts the upload.
func (c *checker) lateHintCheck(failure *protocol.Failure) func() *protocol.Failure {
	fields := c.fields
	routes := c.call.byModel
	return func() *protocol.Failure {
		model, _ := fields.Model() // the server judges a malformed body
		if route, found := routeNaming(routes, model); found && route.Group != c.call.Group {
			return failure
		}
		return nil
	}
}
