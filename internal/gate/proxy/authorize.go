// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// grant is the result of Authorize for a request that may pass.
type grant struct {
	// anonymous is set if the request has no key that is valid for its group. It must carry no input
	// to a model, so the server gets it without its query.
	anonymous bool
	// mayName checks the names that come after the request has been forwarded. It is nil if the key
	// may use any.
	mayName func(model string) bool
	// lacks is the check for a place that may have other text than a model. It is nil like mayName.
	lacks func(text string) bool
}

// allows reports whether the rest of the request may name a model.
func (g *grant) allows(model string) bool { return g.mayName == nil || g.mayName(model) }

// authorize decides whether a key may send a request to its target. Nothing else does.
func (g *Gate) authorize(key *clientKey, h *head, found *names, t *target) (grant, *protocol.Failure) {
	// An application gate leaves a missing key to the member, which needs the query to find the
	// same route.
	isMember := !g.shared.IsApp
	policy := key.policy
	group := t.route.Group

	// The key must be valid, and have the group. A health check needs neither.
	if key.missing && isMember && g.needsKey(h, t) {
		return grant{}, protocol.Unauthorized()
	}
	hasGroup := policy.Allows(group)
	if !hasGroup && !h.isBareHealthCheck() {
		return grant{}, keyForbidden()
	}
	granted := grant{anonymous: isMember && (key.missing || !hasGroup)}

	// The route must pass the path.
	if reason := g.forbidsPath(h, t); reason != "" {
		return grant{}, &protocol.Failure{Status: http.StatusForbidden, Rejection: "path", Reason: reason}
	}
	if !hasGroup || !g.limitsNames(key) {
		return granted, nil
	}

	// The key must have each model that the server could take from the request. A route with
	// aliases replaces any other model, unless it is one that the key lacks.
	granted.mayName = func(model string) bool { return g.keyMayRun(policy, group, model) }
	granted.lacks = func(text string) bool { return text != "" && g.keyLacks(policy, text) }
	for _, model := range []string{found.model, h.app.aliasName()} {
		isReplaced := t.route.ServedModel != "" && !granted.lacks(model)
		if !isReplaced && !granted.mayName(model) {
			return grant{}, modelForbidden(h, model)
		}
	}
	for _, model := range append([]string{found.hint}, found.others...) {
		if !granted.mayName(model) {
			return grant{}, modelForbidden(h, model)
		}
	}
	if i := slices.IndexFunc(found.adapters, granted.lacks); i >= 0 {
		return grant{}, modelForbidden(h, found.adapters[i])
	}
	return granted, nil
}

// limitsNames reports whether a key is limited to some of the models that the routes name.
func (g *Gate) limitsNames(key *clientKey) bool {
	return key.policy.Restricts() &&
		slices.ContainsFunc(g.cfg.Routes, func(route Route) bool { return route.Model != "" })
}

// needsKey reports whether a request must have an API key. Health checks, CORS preflights and a
// server's web page need none, because load balancers and browsers send none.
func (g *Gate) needsKey(h *head, t *target) bool {
	if h.hasBody || h.method == http.MethodPost || h.webSocket {
		return true
	}
	if h.preflight || t.info.HealthCheck {
		return false
	}

	// The paths of the web page are open only if this kind of server has such a page.
	loadsWebPage := inference.WebPage(h.method, t.info.ServerPath) && g.shared.Cluster.Kind(t.route.Group).WebPage
	return !loadsWebPage
}

// storeRequests are what a protected route passes to the gate's response store, besides inference.
var storeRequests, _ = inference.Parse("DELETE:/v1/responses/*", "DELETE:/responses/*", "GET:/responses/**")

// protects reports whether a route passes only inference requests and listed paths.
func (g *Gate) protects(route Route) bool {
	return route.Protect || g.cfg.ProtectInference && g.shared.HasStandardPaths(route.Group)
}

// noteProtection tells the halves what Settings.ProtectInference means for a client's request.
func (g *Gate) noteProtection(call *request) {
	call.Protect = g.protects(call.target.route)
	if g.cfg.ProtectInference && !call.Protect && g.shared.Cluster.KindName(call.Group) == "" {
		call.NotInference = g.objectToPath(&call.head, &call.target)
	}
}

// forbidsPath returns why a route refuses a request for its path, or "".
func (g *Gate) forbidsPath(h *head, t *target) string {
	if !g.protects(t.route) {
		return ""
	}
	return g.objectToPath(h, t)
}

// objectToPath returns why a protected route refuses a request, or "".
func (g *Gate) objectToPath(h *head, t *target) string {
	method, path := h.method, t.info.ServerPath
	rules := &g.admission

	standard := inference.Allowed(method, path, nil) || (!h.claim.listed && inference.AllowedUnlessOwned(method, path))
	listsModels := t.info.Unrated // the gate asks each group for its models
	if standard && !listsModels && !t.stored && g.takesOnlyListed(t.route, method, path) {
		standard = false
	}
	allowed := standard || g.own.has(t.route.Group, method, path) || rules.allowed.Matches(method, path)
	denied := rules.denied.Denies(method, path)

	// The store has its paths with and without /v1, and a rule that denies one denies both.
	if t.stored {
		bare := strings.TrimPrefix(path, "/v1")
		allowed = allowed || storeRequests.Matches(method, path)
		denied = denied || rules.denied.Denies(method, bare) || rules.denied.Denies(method, "/v1"+bare)
	}

	switch {
	case !allowed:
		pattern := fmt.Sprintf("%.200q", method+":"+(&url.URL{Path: path}).EscapedPath())
		return fmt.Sprintf("this gate passes only inference requests and listed paths: add 'paths: [%s]' to the model "+
			"in fleet.yaml, or 'stateless: [%[1]s]' if the request may run twice, or use --gate-allow-paths", pattern)
	case denied:
		return "this gate denies the path (see gate.deny_paths in fleet.yaml, or --gate-deny-paths)"
	}
	return ""
}

// keyForbidden refuses a request for a model that its key may not use.
func keyForbidden() *protocol.Failure {
	return &protocol.Failure{
		Status:    http.StatusForbidden,
		Rejection: "key",
		Reason:    "this API key may not use that model: see /v1/models",
	}
}

// modelForbidden is keyForbidden, except at a base URL, where no other model exists.
func modelForbidden(h *head, model string) *protocol.Failure {
	if h.base.group != "" {
		return modelNotFound(h, model)
	}
	return keyForbidden()
}
