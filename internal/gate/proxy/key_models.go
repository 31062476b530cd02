// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

// A key's groups do not settle which model runs. The server of an allowed group may have other
// groups' models too, as Ollama servers that share a directory do. So this file checks each name
// that such a server could take from a request, whatever has selected the route.

// plainName removes from a model's name what Ollama ignores or fills in.
func plainName(model string) string {
	name := strings.ToLower(strings.TrimSpace(model))
	if _, rest, hasScheme := strings.Cut(name, "://"); hasScheme {
		name = rest
	}
	name, _, _ = strings.Cut(name, "@") // a digest follows
	name = withoutDefaultTag(strings.TrimSuffix(name, ":local"))
	return strings.TrimPrefix(strings.TrimPrefix(name, "registry.ollama.ai/"), "library/")
}

// namesInAnySpelling is names for all that a server may take for the same model.
func (r Route) namesInAnySpelling(model string) bool {
	plain := Route{Model: plainName(r.Model), ServedModel: plainName(r.ServedModel)}
	return plain.names(plainName(model))
}

// keyLacks reports whether a name stands for a model of a group that the request's key may not use.
func (g *Gate) keyLacks(call *request, model string) bool {
	routes := g.cfg.Routes
	allowed := func(route Route) bool { return call.keyPolicy.Allows(cmp.Or(route.Group, g.cfg.Group)) }

	// Two groups may have the same model. Otherwise the first route decides, as in routing.
	isOwn := func(route Route) bool { return allowed(route) && (route.Model == model || route.serves(model)) }
	if slices.ContainsFunc(routes, isOwn) {
		return false
	}
	for _, name := range []string{model, adapterOf(model)} {
		first := slices.IndexFunc(routes, func(route Route) bool { return route.namesInAnySpelling(name) })
		if first >= 0 && !allowed(routes[first]) {
			return true
		}
	}
	return false
}

// keyMayRun reports whether the request's key may send a name to a group's servers.
func (g *Gate) keyMayRun(call *request, group, model string) bool {
	if !call.keyPolicy.Restricts() || model == "" {
		return true
	}
	if g.keyLacks(call, model) {
		return false
	}

	// A name that no route has is an adapter, or means nothing to the server. But one that loads any
	// model may find another under it, so the key gets only what the routes give it.
	if !g.shared.Cluster.Kind(group).LoadsAnyModel {
		return true
	}
	routed := false
	for _, route := range g.cfg.Routes {
		if cmp.Or(route.Group, g.cfg.Group) != group {
			continue
		}
		if fitsModel(route.Model, model) || route.namesInAnySpelling(model) {
			return true
		}
		routed = true
	}
	return !routed
}

// keyMayName is keyMayRun for the request's group.
func (c *checker) keyMayName(model string) bool { return c.keyMayRun(c.call, c.call.Group, model) }

// checkKeyModels refuses a request that names a model which its key may not use.
func (c *checker) checkKeyModels() *protocol.Failure {
	call := c.call
	hasNames := slices.ContainsFunc(c.cfg.Routes, func(route Route) bool { return route.Model != "" })
	if !call.keyPolicy.Restricts() || !hasNames || c.skipsKeyGroups() {
		return nil
	}
	if call.GRPC {
		return c.checkMessages()
	}

	inBody, failure := c.namesInBody()
	if failure != nil {
		return failure
	}
	for _, model := range slices.Concat(c.namesInURL(), inBody) {
		// The server does not get an alias, but must not answer for a model that the key lacks.
		replaced := model == call.Alias && !c.keyLacks(call, model)
		if !replaced && !c.keyMayName(model) {
			return call.modelForbidden(model)
		}
	}
	if c.keyLacks(call, call.Alias) {
		return call.modelForbidden(call.Alias)
	}
	return nil
}

// modelForbidden is keyForbidden, except at a base URL, where no other model exists.
func (call *request) modelForbidden(model string) *protocol.Failure {
	if call.base != "" {
		return call.modelNotFound(model)
	}
	return call.keyForbidden()
}

// namesInURL returns the models in the request's path and query.
func (c *checker) namesInURL() []string {
	query, _ := url.ParseQuery(strings.ReplaceAll(c.r.URL.RawQuery, ";", "&")) // some servers split there
	names := query["model"]
	if c.call.pathChanged {
		return names
	}
	readings, _ := inference.Readings(c.call.Info.ServerPath)
	for _, reading := range readings {
		names = append(names, hintInPath(reading))
	}
	return names
}

// namesInBody returns the models in the request's body. In a known API, it refuses a body that a
// server could read differently. On any other path, it has only what routing has found.
func (c *checker) namesInBody() ([]string, *protocol.Failure) {
	call := c.call
	path := call.Info.ServerPath
	known := inference.MayBeKnown(c.r.Method, path) && hintInPath(path) == "" && !hasNoModelField(path)
	if call.Length == 0 || isUpgrade(c.r) || !known {
		return []string{call.Info.ModelName}, nil
	}

	c.tolerant = false
	model, failure := c.readModel()
	if failure != nil {
		return nil, failure
	}
	contentType := c.r.Header.Get("Content-Type")
	if err := reqinfo.CheckFormType(contentType); err != nil {
		return nil, protocol.BadRequest(err)
	}

	if c.fields.Wide() && startsAsWideObject(call.Body.Kept) {
		return nil, protocol.BadRequest(errors.New("the request body must be JSON in UTF-8"))
	}

	names := []string{model}
	if !c.fields.IsObject() && strings.Contains(strings.ToLower(contentType), encodedForm) {
		form, whole := call.Body.Whole(call.Length)
		if !whole {
			return nil, c.notBuffered(call.Body, "a URL-encoded form")
		}
		values, _ := url.ParseQuery(strings.ReplaceAll(string(form), ";", "&"))
		names = append(names, values["model"]...)
	}
	return names, nil
}

// startsAsWideObject reports whether a body may be a JSON object in UTF-16 or UTF-32, which Python
// servers read under any Content-Type.
func startsAsWideObject(body []byte) bool {
	for _, b := range body {
		if strings.IndexByte("\x00\xfe\xff \t\r\n", b) < 0 {
			return b == '{'
		}
	}
	return true
}
