// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"crypto/hmac"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/inference"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/gate/internal/routing"
)

// An application gate's pass lets it ask for reports and name the server of a request. A member
// checks everything else about the request like a client's.

// maxAppText bounds the names that an application gate chooses.
const maxAppText = 64

// appRequest is what a request from an application gate says about itself.
type appRequest struct {
	// name identifies the process among the gates that share a server. Only the certificate in it
	// is verified.
	name string
	// group is the one that the application gate's routes have selected.
	group, alias, relay string
	// refusal is set if the pass is not accepted.
	refusal *protocol.Failure
	// support is set for a request that a gate needs in order to serve another: see isSupport.
	support bool
}

// appRequestOf returns nil unless r has an application gate's pass. It restores the path that the
// client asked for.
func appRequestOf(c *Config, ownPass string, r *http.Request) *appRequest {
	pass := r.Header.Get(protocol.HeaderPass)
	claim, ok := strings.CutPrefix(pass, protocol.AppPrefix)
	if !ok {
		return nil
	}
	certificate, rest, _ := strings.Cut(claim, "/")
	text, _, _ := strings.Cut(rest, "/")
	expires, _ := strconv.ParseInt(text, 10, 64)
	h := r.Header
	v := &appRequest{
		group: h.Get(protocol.HeaderGroup),
		alias: h.Get(protocol.HeaderAlias),
		relay: h.Get(protocol.HeaderRelay),
	}
	v.name = protocol.AppPrefix + certificate + "/" + shorten(h.Get(protocol.HeaderOrigin))
	switch {
	case !hmac.Equal([]byte(pass), []byte(protocol.AppPass(ownPass, certificate, expires))):
		v.refusal = protocol.Refuse(protocol.RefusedPass,
			"node "+c.Node+" has restarted since the application gate got its pass")
	case time.Now().Unix() > expires: // after a long sleep, the next table has a new one
		v.refusal = protocol.Refuse(protocol.RefusedPass,
			"the application gate's pass has expired: check its certificate and its log")
	case c.Revoked != nil && c.Revoked(certificate):
		v.refusal = &protocol.Failure{
			Status: http.StatusForbidden,
			Final:  true,
			Reason: "the application gate's certificate " + certificate + " is revoked",
		}
	}
	if prefix := strings.TrimSuffix(h.Get(protocol.HeaderPrefix), "/"); strings.HasPrefix(prefix, "/") {
		r.URL.Path = prefix + r.URL.Path
		if r.URL.RawPath != "" {
			r.URL.RawPath = (&url.URL{Path: prefix}).EscapedPath() + r.URL.RawPath
		}
	}
	return v
}

func shorten(text string) string { return text[:min(len(text), maxAppText)] }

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

// isSupport reports whether an application gate's request generates no output that a client could
// use.
func (s *checker) isSupport() (bool, *protocol.Failure) {
	x := s.x
	method := s.r.Method
	if step := x.app.relay; step == responses.StepBegin || step == responses.StepCommit {
		if s.responses == nil ||
			method != http.MethodPost ||
			x.Info.CleanPath != "/v1/responses" && x.Info.CleanPath != "/responses" {
			return false, s.routesDiffer("stores no responses at this path")
		}
		return true, nil
	}
	if method != http.MethodPost || x.Info.ServerPath != "/api/chat" || x.Length <= 0 || x.Length > buffer.SmallBody {
		return supportRequests.Denies(method, x.Info.ServerPath), nil
	}
	if f := s.readBody(nil); f != nil {
		return false, f
	}
	var probe struct { // Ollama reads its requests with the same package
		RenderOnly bool           `json:"_debug_render_only"`
		Options    map[string]any `json:"options"`
	}
	data, _ := x.Body.Whole(x.Length)
	return json.Unmarshal(data, &probe) == nil && probe.RenderOnly && probe.Options["num_predict"] == 1.0, nil
}

// routeLikeApp is routeByModel, and also checks that this gate's routes lead to the application
// gate's group.
func (s *checker) routeLikeApp() (f *protocol.Failure) {
	app := s.x.app
	x := s.x
	if i := routeFor(x.byModel, app.alias); app.alias != "" && i >= 0 && x.byModel[i].ServedModel != "" {
		x.setRoute(x.byModel[i], s.r) // renameModel enforces its model
		x.Alias = app.alias
	} else if f = s.routeByModel(); f != nil {
		return f
	}
	app.support, f = s.isSupport()
	if f != nil {
		return f
	}
	if app.group != "" && x.Group != app.group && !s.routeSupport() {
		return s.routesDiffer(fmt.Sprintf("routes the request to group %q", x.Group))
	}
	if x.Role == exchange.App { // that gate merges the lists of models, and restores the alias
		x.byModel = nil
		x.Alias = ""
	}
	return nil
}

// routeSupport finds the route of a request that follows a client's to its group, but has another
// path.
func (s *checker) routeSupport() bool {
	x := s.x
	continues := x.Info.ServerPath == "/v1/completions" || x.Info.ServerPath == "/v1/chat/completions"
	for _, r := range s.cfg.allRoutes() {
		generates := r.Model == "" &&
			r.Path != "" &&
			slices.ContainsFunc([]string{"/v1/chat/completions", "/v1/responses", "/v1/messages"},
				func(path string) bool { return fitsPath(r.Path, path) })
		if r.Group == x.app.group &&
			fitsHost(r.Host, routing.HostOf(s.r.Host)) &&
			!r.StripPath &&
			(x.app.support || continues && generates) {
			r.Protect = r.Protect || s.cfg.Protect
			x.setRoute(r, s.r)
			return slices.Contains(s.Groups(), r.Group) && (x.app.support || x.Info.Generates)
		}
	}
	return false
}

// routesDiffer returns a failure that the application gate retries: another member may agree with
// its routes, and this one may in a moment.
func (s *checker) routesDiffer(what string) *protocol.Failure {
	return protocol.UnavailableIf(true, "node "+s.cfg.Node+" "+what+
		", unlike the member whose routes the application gate has: give all nodes the same gate settings")
}

// checkTarget reads how an application gate wants the local server to be used, and allows only what
// the route does. Without a lease, that is no more than this gate would do for a client.
func (s *checker) checkTarget() *protocol.Failure {
	x := s.x
	h := s.r.Header
	mixed := s.client.Mixed(x.Group)
	stateless := x.Info.Stateless && !x.Info.Pinned
	fallsBack := stateless && x.Fallback != nil && slices.Contains(x.Fallback.Targets, FallbackStandby)
	x.From = senderOf(h)
	x.MayDetach = fallsBack && h.Get(protocol.HeaderDetach) != ""
	x.From.Origin = x.app.name
	x.From.Resends = h.Get(protocol.HeaderLastTry) == ""
	switch p := x.From.Placement; {
	case p == nil && (x.From.Epoch != 0 || x.Standbys || fallsBack && x.From.AsFallback):
		return nil
	case p == nil && x.app.support && (mixed != nil || x.Fallback != nil):
		return nil
	case !stateless || x.Balance == "":
		return s.routesDiffer("allows this request only at the primary")
	case p != nil:
		p.Conversation = shorten(p.Conversation)
	}
	return s.server.Server(x.Group).LimitApp(x.Exchange, mixed)
}
