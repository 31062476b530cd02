// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/responses"
	"github.com/hastate/hastate/internal/gate/routing"
)

// An application gate's pass lets it ask for reports and name the server of a request. A member
// checks everything else about the request like a client's. For limits, see app_keys.go.

// maxAppText bounds the names that an application gate chooses.
const maxAppText = 64

// shorten cuts a name that is not trusted to maxAppText bytes.
func shorten(text string) string { return text[:min(len(text), maxAppText)] }

// appRequest is what a request from an application gate says about itself.
type appRequest struct {
	// name identifies the process among the gates that share a server. Only the certificate in it
	// is verified.
	name string
	// group is the one that the application gate's routes have selected.
	group string
	// alias is the model that the client named, if the application gate has renamed it.
	alias string
	// relay is protocol.RelayRequest or a step of the response store. It is empty if the
	// application gate has chosen the local server.
	relay string
	// counted are the values of protocol.HeaderCounted.
	counted []string
	// refusal is set if the pass is not accepted.
	refusal *protocol.Failure
}

// aliasName returns alias. a may be nil.
func (a *appRequest) aliasName() string {
	if a == nil {
		return ""
	}
	return a.alias
}

// choosesServer reports whether the application gate has chosen the local server. a may be nil.
func (a *appRequest) choosesServer() bool { return a != nil && a.relay == "" }

// appRequestOf returns nil unless r has an application gate's pass. It verifies the pass, and
// restores the path that the client asked for.
func appRequestOf(cfg *Config, passes *appPasses, r *http.Request) *appRequest {
	header := r.Header
	pass := header.Get(protocol.HeaderPass)
	claim, isAppPass := strings.CutPrefix(pass, protocol.AppPrefix)
	if !isAppPass {
		return nil
	}

	// The claim is CERTIFICATE/EXPIRY/MAC.
	certificate, rest, _ := strings.Cut(claim, "/")
	expiryText, _, _ := strings.Cut(rest, "/")
	expires, _ := strconv.ParseInt(expiryText, 10, 64) // a malformed one fails the comparison below

	app := &appRequest{
		name:    protocol.AppPrefix + certificate + "/" + shorten(header.Get(protocol.HeaderOrigin)),
		group:   header.Get(protocol.HeaderGroup),
		alias:   header.Get(protocol.HeaderAlias),
		relay:   header.Get(protocol.HeaderRelay),
		counted: header.Values(protocol.HeaderCounted),
	}
	switch {
	case !passes.verify(pass, certificate, expires):
		app.refusal = protocol.Refuse(protocol.RefusedPass,
			"node "+cfg.Node+" has restarted since the application gate got its pass")
	case time.Now().Unix() > expires: // its host may have slept; its next table has a new pass
		app.refusal = protocol.Refuse(protocol.RefusedPass,
			"the application gate's pass has expired: check its certificate and its log")
	case cfg.Revoked != nil && cfg.Revoked(certificate):
		app.refusal = &protocol.Failure{
			Status: http.StatusForbidden,
			Final:  true,
			Reason: "the application gate's certificate " + certificate + " is revoked",
		}
	}

	restorePrefix(r)
	return app
}

// restorePrefix puts back the path prefix that an application gate has stripped, so that this gate
// finds the same route.
func restorePrefix(r *http.Request) {
	prefix := strings.TrimSuffix(r.Header.Get(protocol.HeaderPrefix), "/")
	if !strings.HasPrefix(prefix, "/") {
		return
	}
	r.URL.Path = prefix + r.URL.Path
	if r.URL.RawPath != "" {
		prefixURL := url.URL{Path: prefix}
		r.URL.RawPath = prefixURL.EscapedPath() + r.URL.RawPath
	}
}

// supportRequests are what a gate asks a server in order to check it, or to continue a response.
var supportRequests, _ = inference.Parse(
	"GET /health",
	"GET /health_generate",
	"GET /v1/models",
	"GET /models",
	"GET /api/tags",
	"POST /tokenize",
	"POST /detokenize",
	"POST /chat_tokenize",
	"POST /apply-template",
	"POST /v1/messages/count_tokens",
)

// supportLimits replace a route's client limits for support requests, of which one response may
// need a dozen.
func supportLimits(route *ClientLimits) *ClientLimits {
	return &ClientLimits{Key: route.Key, Rate: "100/s", Burst: 1000, Concurrent: 256}
}

// parseSupport reports whether a request is an application gate's support request: one that
// generates no output that a client could use.
func (c *content) parseSupport(h *head) (bool, *protocol.Failure) {
	if h.app == nil {
		return false, nil
	}
	call := c.call
	isPost := h.method == http.MethodPost

	// The steps of the response store run no model.
	if step := h.app.relay; step == responses.StepBegin || step == responses.StepCommit {
		if id, atStore := storePath(&h.info); c.responses == nil || !isPost || !atStore || id != "" {
			return false, c.routesDiffer("stores no responses at this path")
		}
		return true, nil
	}

	// Ollama renders a prompt at its chat path, so only the body shows what the request is.
	smallBody := call.Length > 0 && call.Length <= buffer.SmallBody
	if isPost && h.info.ServerPath == "/api/chat" && smallBody {
		if failure := c.readBody(nil); failure != nil {
			return false, failure
		}
		body, _ := call.Body.Whole(call.Length)
		return isRenderOnly(body), nil
	}

	// Any other request is known by its path.
	return h.method != http.MethodOptions && supportRequests.Matches(h.method, h.info.ServerPath), nil
}

// isRenderOnly reports whether an Ollama chat request only renders its prompt. It must also ask for
// just one token, in case the server ignores that option. The function uses encoding/json, as
// Ollama does, so that both read the body alike.
func isRenderOnly(body []byte) bool {
	var chat struct {
		RenderOnly bool           `json:"_debug_render_only"`
		Options    map[string]any `json:"options"`
	}
	if err := json.Unmarshal(body, &chat); err != nil {
		return false
	}
	return chat.RenderOnly && chat.Options["num_predict"] == 1.0
}

// likeApp returns the target in the group that an application gate has selected. t is the one that
// the request's name selects here.
func (r resolver) likeApp(t target, support bool) (target, *protocol.Failure) {
	h := r.head
	group := h.app.group
	if group == "" {
		return r.byKey(t), nil
	}
	if group == t.route.Group {
		return t, nil
	}

	// Without a name, that gate may choose any group that a name could: for its client's key, in
	// a search, or by a name that it had the room to read.
	routes := onePerGroup(h.routes)
	i := slices.IndexFunc(routes, func(route Route) bool { return route.Group == group })
	if i >= 0 && t.info.ModelName == "" && r.names.model == "" {
		return r.targetOn(routes[i], h), nil
	}
	if followUp, allowed := r.followUp(&t, support); allowed {
		return followUp, nil
	}
	return t, r.routesDiffer(fmt.Sprintf("routes the request to group %q", t.route.Group))
}

// followUp routes a support request, or one that continues a lost response. It must go to the same
// group as the client's request, but has another path, which may match another group's route.
func (r resolver) followUp(t *target, support bool) (_ target, allowed bool) {
	h := r.head
	atContinuationPath := t.info.ServerPath == "/v1/completions" || t.info.ServerPath == "/v1/chat/completions"
	host := routing.HostOf(h.host)

	for _, route := range r.cfg.allRoutes() {
		// Look for a route that the client's request can have taken. One that strips its path is
		// no candidate, because its follow-ups carry the prefix and match it as usual.
		if route.Group != h.app.group || !fitsHost(route.Host, host) || route.StripPath {
			continue
		}
		continuesChat := atContinuationPath && route.selectsChatByPath()
		if !support && !continuesChat {
			continue
		}

		route.Protect = route.Protect || r.cfg.Protect
		followUp := r.targetOn(route, h)

		// A follow-up must not open a group that the routes keep clients from.
		clientsReachGroup := slices.Contains(r.Groups(), route.Group)
		return followUp, clientsReachGroup && (support || followUp.info.Generates)
	}
	return target{}, false
}

// selectsChatByPath reports whether a route takes the requests of a chat API by their path,
// whatever their model.
func (r Route) selectsChatByPath() bool {
	if r.Model != "" || r.Path == "" {
		return false
	}
	return fitsPath(r.Path, "/v1/chat/completions") ||
		fitsPath(r.Path, "/v1/responses") ||
		fitsPath(r.Path, "/v1/messages")
}

// routesDiffer returns a failure that the application gate retries: another member may agree with
// its routes, and this one may in a moment. what says what this node does differently.
func (g *Gate) routesDiffer(what string) *protocol.Failure {
	return protocol.Unavailable("node " + g.cfg.Node + " " + what +
		", unlike the member whose routes the application gate has: give all nodes the same gate settings")
}

// checkTarget reads how an application gate wants the local server to be used, and allows only what
// the route does. Without a lease, that is no more than this gate would do for a client.
func (g *Gate) checkTarget(call *request, header http.Header) *protocol.Failure {
	poolServesAdapters := g.client.Mixed(call.Group) // a function, or nil without a pool
	hasPool := poolServesAdapters != nil
	stateless := call.Info.Stateless && !call.Info.Pinned
	mayFallBack := stateless && call.Fallback != nil && slices.Contains(call.Fallback.Targets, FallbackStandby)

	// Take the sender's wishes from the headers, but its name from its pass.
	call.From = senderOf(header)
	call.From.Origin = call.head.app.name
	call.From.Resends = header.Get(protocol.HeaderLastTry) == ""
	placement := call.From.Placement

	// A request without a placement is not balanced. It must run under the lease, unless the route
	// also uses servers that have none: for reads, for sessions, as a fallback or in a pool.
	if placement == nil {
		leased := call.From.Epoch != 0
		asFallback := mayFallBack && call.From.AsFallback
		supportNeedsNoLease := call.target.support && (hasPool || call.Fallback != nil)
		spread := call.Info.Session && call.Balance != ""
		if leased || call.Standbys || spread || asFallback || supportNeedsNoLease {
			return nil
		}
	}

	// Any other request is treated as balanced: the route must allow that, and the server's limits
	// apply.
	if !call.MayBalance() {
		failure := g.routesDiffer("allows this request only at the primary")
		failure.Kind = protocol.KindPrimaryOnly
		return failure
	}
	if placement != nil {
		placement.Conversation = shorten(placement.Conversation)
	}
	return g.server.Server(call.Group).LimitApp(call.Exchange, poolServesAdapters)
}
