// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// basePrefix precedes the name in a model's base URL.
const basePrefix = "/m/"

// routeByBase routes a request whose base URL or protocol.HeaderModel selects a group, and reports
// whether it is one.
func (g *Gate) routeByBase(call *request, r *http.Request) bool {
	name, group := g.cfg.baseIn(r.Host, r.URL.Path)
	call.baseInPath = group != ""
	if group == "" && len(g.cfg.Groups) > 0 {
		name = r.Header.Get(protocol.HeaderModel)
		group = g.cfg.groupNamed(r.Host, name)
	}
	if group == "" {
		return false
	}
	call.base = basePrefix + name
	if inURL, _ := g.cfg.baseIn(r.Host, call.base); inURL != name {
		call.base = basePrefix + group // a member could not read this header's name in a path
	}

	// The request is routed as if it had named the group. A model's name also selects its route.
	rest := *r.URL
	call.stripBase(&rest)
	route, byModel := g.cfg.route(group, r.Host, rest.Path)
	if named, found := routeNaming(byModel, name); found {
		route = named
	}
	call.setRoute(route, r)
	call.byModel = byModel
	return true
}

// baseIn returns the name in the base URL at the start of a path, and its group. The group is empty
// if there is none.
func (s *Settings) baseIn(host, path string) (name, group string) {
	rest, ok := strings.CutPrefix(path, basePrefix)
	if !ok || len(s.Groups) == 0 {
		return "", ""
	}

	// A name such as meta-llama/Llama-3 spans several segments. Only an exact one can be told from
	// the rest of the path.
	name, _, _ = strings.Cut(rest, "/")
	for _, route := range s.Routes {
		for _, exact := range [...]string{route.Model, route.ServedModel} {
			if len(exact) > len(name) && fitsPath(exact, rest) {
				name = exact
			}
		}
	}
	return name, s.groupNamed(host, name)
}

// groupNamed returns the one among Settings.Groups that has a name, as its own or in a route for
// the host. It returns "" if there is none.
func (s *Settings) groupNamed(host, name string) string {
	if name == "" {
		return ""
	}
	if _, listed := s.Groups[name]; listed {
		return name
	}

	host = routing.HostOf(host)
	routes := slices.DeleteFunc(slices.Clone(s.Routes), func(route Route) bool { return !fitsHost(route.Host, host) })
	route, found := routeNaming(routes, name)
	group := cmp.Or(route.Group, s.Group)
	if _, listed := s.Groups[group]; !found || !listed {
		return ""
	}
	return group
}

// checkBase refuses a request that selects a model in one of those ways, if there is no such model.
func (c *checker) checkBase() *protocol.Failure {
	call := c.call
	if call.base != "" || len(c.cfg.Groups) == 0 {
		return nil
	}
	if name := c.r.Header.Get(protocol.HeaderModel); name != "" {
		return call.modelNotFound(name)
	}

	// A server may have paths of its own below the prefix.
	rest, hasPrefix := strings.CutPrefix(call.Info.ServerPath, basePrefix)
	if !hasPrefix || !call.Protect || call.owners != nil || c.passesEverywhere() {
		return nil
	}
	name, _, _ := strings.Cut(rest, "/")
	return call.modelNotFound(name)
}

// modelNotFound refuses a request for a model that it cannot reach.
func (call *request) modelNotFound(model string) *protocol.Failure {
	call.Info.ModelName = model // for the log
	reason := fmt.Sprintf("model %.200q not found: see /v1/models", model)
	if call.base != "" {
		reason = fmt.Sprintf("model %.200q not found at %.200s: see %.200[2]s/v1/models", model, call.base)
	}
	return call.Reject("model", &protocol.Failure{Status: http.StatusNotFound, Reason: reason, Code: "model_not_found"})
}

// stripBase removes the base URL from the request's path.
func (call *request) stripBase(u *url.URL) {
	if call.baseInPath {
		strip(u, call.base)
	}
}

// stripPrefixes turns the client's URL into the server's.
func (call *request) stripPrefixes(u *url.URL) {
	call.stripBase(u)
	if call.route.StripPath {
		strip(u, call.route.Path)
	}
}

// routingPrefix returns what a member must put before the server's path to find the same route, or
// "". A name in protocol.HeaderModel reaches the member as a base URL too.
func (call *request) routingPrefix() string {
	if call.route.StripPath {
		return call.base + call.route.Path
	}
	return call.base
}
