// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/apikeys"
)

// A key's groups do not settle which model runs. The server of an allowed group may have other
// groups' models too, as Ollama servers that share a directory do. So authorize checks each name
// that such a server could take from a request, by the rules in this file.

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

// keyLacks reports whether a name stands for a model of a group that a key may not use.
func (g *Gate) keyLacks(policy *apikeys.Policy, model string) bool {
	routes := g.cfg.Routes
	allowed := func(route Route) bool { return policy.Allows(cmp.Or(route.Group, g.cfg.Group)) }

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

// keyMayRun reports whether a key may send a name to a group's servers.
func (g *Gate) keyMayRun(policy *apikeys.Policy, group, model string) bool {
	if !policy.Restricts() || model == "" {
		return true
	}
	if g.keyLacks(policy, model) {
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
