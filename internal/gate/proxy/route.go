// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"maps"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/routing"
)

// groupOf returns the group of requests that name none and match no route.
func groupOf(cfg Config) string {
	if cfg.Group == "" && len(cfg.Instances) == 1 {
		return cfg.Instances[0].Group
	}
	return cmp.Or(cfg.Group, hastate.DefaultGroup)
}

// Groups are those that requests can reach without X-HA-Group, sorted.
func (g *Gate) Groups() []string {
	groups := []string{}
	defaultReachable := true
	for _, route := range g.cfg.Routes {
		groups = append(groups, cmp.Or(route.Group, g.cfg.Group))
		if !route.matchesAnyURL() {
			continue
		}

		// This route matches on every host and path, so no request falls to the default route.
		defaultReachable = false
		if route.Model == "" {
			break // no request reaches the later routes
		}
	}
	if defaultReachable {
		groups = append(groups, g.cfg.Group)
	}
	groups = slices.AppendSeq(groups, maps.Keys(g.cfg.Groups))
	slices.Sort(groups)
	return slices.Compact(groups)
}

// route finds the first route that matches a request. If the client has named a group, only that
// group's routes match.
//
// If the request's model matters, byModel has the routes that resolve selects from, and the
// first result is the route for a request that names no model.
func (s *Settings) route(namedGroup, host, requestPath string) (_ Route, byModel []Route) {
	if len(s.Routes) == 0 {
		return s.defaultRoute(namedGroup), nil
	}
	host = routing.HostOf(host)
	cleanPath := path.Clean("/" + requestPath)

	// Collect the matching routes, up to the first one that takes any model.
	for _, route := range s.Routes {
		route.Group = cmp.Or(route.Group, s.Group)
		route.Resume = cmp.Or(route.Resume, s.Resume)
		route.Protect = route.Protect || s.Protect

		otherGroup := namedGroup != "" && namedGroup != route.Group
		if otherGroup || !fitsHost(route.Host, host) || !fitsPath(route.Path, cleanPath) {
			continue
		}
		if route.Model == "" && byModel == nil {
			return route, nil // the first match takes any model, so the model does not matter
		}
		byModel = append(byModel, route)
		if route.Model == "" {
			return route, byModel
		}
	}
	if byModel == nil {
		return s.defaultRoute(namedGroup), nil
	}

	// Every matching route names a model. A request without a model takes the first of them that
	// leads to the default group, or else the very first. It does not get the default route, or
	// clients could escape their route's limits by omitting the model.
	for _, route := range byModel {
		if route.Group == s.Group {
			return route, byModel
		}
	}
	return byModel[0], byModel
}

// allRoutes returns the configured routes followed by the default route, each with its group.
func (s *Settings) allRoutes() []Route {
	routes := append(slices.Clone(s.Routes), s.defaultRoute(""))
	for i := range routes {
		routes[i].Group = cmp.Or(routes[i].Group, s.Group)
	}
	return routes
}

// defaultRoute is the route of a request that matches none.
func (s *Settings) defaultRoute(namedGroup string) Route {
	route := Route{Group: cmp.Or(namedGroup, s.Group), Resume: s.Resume, Clients: s.Clients, Protect: s.Protect}
	if route.Group == s.Group {
		route.StoreResponses = s.StoreResponses
		route.Warm = s.Warm
		route.Fallback = s.Fallback
		route.Balance = s.Balance
		return route
	}

	// A client that names another group does not get the options that were chosen for
	// Settings.Group, and does not escape the restrictions on that group's routes.
	for _, configured := range s.Routes {
		if configured.Group == route.Group {
			route.Clients = cmp.Or(route.Clients, configured.Clients)
			route.Protect = route.Protect || configured.Protect
		}
	}
	return route
}

// matchesAnyURL reports whether the route has neither a host nor a path.
func (r Route) matchesAnyURL() bool {
	return r.Host == "" && strings.Trim(r.Path, "/") == ""
}

// policy returns the part of the route that the halves act on.
func (r Route) policy() exchange.Policy {
	return exchange.Policy{
		Group:    r.Group,
		Balance:  string(r.Balance),
		Resume:   r.Resume,
		Fallback: r.Fallback,
		Standbys: r.Standbys,
		Warm:     r.Warm,
		Protect:  r.Protect,
	}
}

// fitsHost reports whether a route's Host matches a host name in lower case.
func fitsHost(pattern, host string) bool {
	pattern = strings.ToLower(pattern)
	if suffix, wildcard := strings.CutPrefix(pattern, "*"); wildcard {
		return strings.HasSuffix(host, suffix) && len(host) > len(suffix)
	}
	return pattern == "" || pattern == host
}

// fitsPath reports whether a path begins with the whole segments of prefix.
func fitsPath(prefix, requestPath string) bool {
	prefix = strings.TrimSuffix(prefix, "/")
	rest, ok := strings.CutPrefix(requestPath, prefix)
	return ok && (rest == "" || rest[0] == '/')
}

// serverPath returns what the route's servers get of a path.
func (r Route) serverPath(requestPath string) string {
	if r.StripPath {
		return withoutPrefix(requestPath, r.Path)
	}
	return requestPath
}

// withoutPrefix takes whole segments off a path, if it has them as it was written.
func withoutPrefix(requestPath, prefix string) string {
	if !fitsPath(prefix, requestPath) {
		return requestPath
	}
	return cmp.Or(strings.TrimPrefix(requestPath, strings.TrimSuffix(prefix, "/")), "/")
}

// strip is withoutPrefix for a URL. The rest keeps its encoding.
func strip(u *url.URL, prefix string) {
	prefix = strings.TrimSuffix(prefix, "/")
	if !fitsPath(prefix, u.Path) {
		return
	}

	// Skip the prefix and the slash after it in the encoded path, where any byte may be an escape.
	raw := cmp.Or(u.RawPath, u.EscapedPath())
	for range len(prefix) + 1 {
		if strings.HasPrefix(raw, "%") {
			raw = raw[len("%2F"):]
		} else if raw != "" {
			raw = raw[1:]
		}
	}
	u.Path = withoutPrefix(u.Path, prefix)
	u.RawPath = "/" + raw
}
