// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/inference"
	"github.com/hastate/hastate/gate/internal/responses"
)

// supportRequests are what a gate asks a server in order to check it, or to continue a response.
var supportRequests, _ = inference.Parse("GET /health", "GET /health_generate", "GET /v1/models", "GET /models", "GET /api/tags",
	"POST /tokenize", "POST /detokenize", "POST /chat_tokenize", "POST /apply-template", "POST /v1/messages/count_tokens")

// supportLimits replace a route's client limits for support requests, of which one response may need a dozen.
func supportLimits(route *ClientLimits) *ClientLimits {
	return &ClientLimits{Key: route.Key, Rate: "100/s", Burst: 1000, Concurrent: 256}
}

// isSupport reports whether a guest's request generates no output that a client could use.
func (s *screening) isSupport() (bool, *failure) {
	x, method := s.x, s.r.Method
	if step := x.guest.relay; step == responses.StepBegin || step == responses.StepCommit {
		if s.responses == nil || method != http.MethodPost || x.CleanPath != "/v1/responses" && x.CleanPath != "/responses" {
			return false, s.routesDiffer("stores no responses at this path")
		}
		return true, nil
	} else if method != http.MethodPost || x.ServerPath != "/api/chat" || x.length <= 0 || x.length > smallBody {
		return supportRequests.Denies(method, x.ServerPath), nil
	}
	if f := s.readBody(nil); f != nil {
		return false, f
	}
	var probe struct { // Ollama reads its requests with the same package
		RenderOnly bool           `json:"_debug_render_only"`
		Options    map[string]any `json:"options"`
	}
	data, _ := x.body.whole(x.length)
	return json.Unmarshal(data, &probe) == nil && probe.RenderOnly && probe.Options["num_predict"] == 1.0, nil
}

// selectRoute is routeByModel. For a guest it also checks that this gate's routes lead to the guest's group.
func (s *screening) selectRoute() (f *failure) {
	x, v := s.x, s.x.guest
	if v == nil {
		return s.routeByModel()
	}
	if i := routeFor(x.byModel, v.alias); v.alias != "" && i >= 0 && x.byModel[i].ServedModel != "" {
		x.Route = x.byModel[i] // renameModel enforces its model
		x.Info, x.alias = x.describe(s.r), v.alias
	} else if f = s.routeByModel(); f != nil {
		return f
	}
	if v.support, f = s.isSupport(); f != nil {
		return f
	}
	if v.group != "" && x.Group != v.group && !s.routeSupport() {
		return s.routesDiffer(fmt.Sprintf("routes the request to group %q", x.Group))
	}
	if x.peer { // the guest merges the lists of models, and restores the alias
		x.byModel, x.alias = nil, ""
	}
	return nil
}

// routeSupport finds the route of a request that follows a client's to its group, but has another path.
func (s *screening) routeSupport() bool {
	x := s.x
	continues := x.ServerPath == "/v1/completions" || x.ServerPath == "/v1/chat/completions"
	for _, r := range s.cfg.allRoutes() {
		generates := r.Model == "" && r.Path != "" && slices.ContainsFunc([]string{"/v1/chat/completions", "/v1/responses", "/v1/messages"},
			func(path string) bool { return fitsPath(r.Path, path) })
		if r.Group == x.guest.group && fitsHost(r.Host, hostOf(s.r.Host)) && !r.StripPath && (x.guest.support || continues && generates) {
			x.Route = r
			x.Protect, x.Info = x.Protect || s.cfg.Protect, x.describe(s.r)
			return slices.Contains(s.Groups(), r.Group) && (x.guest.support || x.Generates)
		}
	}
	return false
}

// routesDiffer is not final: another member may agree with the guest, and this one may in a moment.
func (s *screening) routesDiffer(what string) *failure {
	return failureIf(true, "node "+s.cfg.Node+" "+what+", unlike the member whose routes the application gate has: give all nodes the same gate settings")
}

// checkTarget reads how a guest wants the local server to be used, and allows only what the route does.
// Without a lease, that is no more than this gate would do for a client.
func (s *screening) checkTarget() *failure {
	x, h := s.x, s.r.Header
	if x.guest == nil || !x.peer {
		return nil
	}
	readOnly, stateless := x.Standbys, x.Stateless && !x.Pinned
	balances := stateless && x.Balance != ""
	fallsBack := stateless && x.Fallback != nil && slices.Contains(x.Fallback.Targets, FallbackStandby)
	x.epoch, _ = strconv.ParseUint(h.Get(headerEpoch), 10, 64)
	x.Standbys, x.asFallback = x.epoch == 0, h.Get(headerFallback) != ""
	x.mayDetach, x.origin = fallsBack && h.Get(headerDetach) != "", x.guest.name
	x.acceptBalanced(s.r)
	x.peerResends = h.Get(headerLastTry) == ""
	switch {
	case x.balanced == nil && (x.epoch != 0 || readOnly || fallsBack && x.asFallback):
		return nil
	case x.balanced == nil && x.guest.support && (s.pools[x.Group] != nil || x.Fallback != nil):
		return nil
	case !balances:
		return s.routesDiffer("allows this request only at the primary")
	}
	return s.checkPlacement()
}

// checkPlacement keeps a guest from passing the requests that wait at other gates.
func (s *screening) checkPlacement() *failure {
	x, b := s.x, s.local[s.x.Group]
	report := b.report()
	if p := s.pools[x.Group]; report.Window > 0 && p != nil && x.balanced != nil {
		if report.Learned && !b.sharedWith(x.guest.name) {
			report.Window = 0
		} else if report.Running >= report.Window { // the guest may know of a server with adapters
			if p.poll(reportInterval, busyInterval(reportInterval, len(p.members()))); balance.AnyMixed(p.servers()) {
				report.Window = 0
			}
		}
	}
	if x.balanced == nil { // it belongs to a request that has a place already
		x.balanced = &balanceState{}
		if b != nil {
			x.balanced.model = b.status().Model
		}
	} else if p := &x.balanced.placement; report.Window > 0 && p.limit <= 0 {
		p.limit = report.Window
	}
	x.balanced.gate, x.balanced.conversation = x.guest.name, shorten(x.balanced.conversation)
	// Each gate gets its share of a full server, and a guest can pose as many.
	if x.needsSlot() && report.Window > 0 && report.Running >= report.Ceiling() {
		return refuseAs(refusedFull, reasonFull)
	}
	return nil
}
