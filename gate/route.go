// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/reqinfo"
	"github.com/hastate/hastate/gate/internal/routing"
)

// groupOf returns the group of requests that name none and match no route.
func groupOf(cfg Config) string {
	if cfg.Group == "" && len(cfg.Instances) == 1 {
		return cfg.Instances[0].Group
	}
	return cmp.Or(cfg.Group, hastate.DefaultGroup)
}

// Groups are those that requests can reach without naming one, sorted.
func (g *Gate) Groups() []string {
	groups := []string{}
	all := false
	for _, t := range g.cfg.Routes {
		groups = append(groups, cmp.Or(t.Group, g.cfg.Group))
		anywhere := t.Host == "" && strings.Trim(t.Path, "/") == ""
		all = all || anywhere
		if anywhere && t.Model == "" {
			break // no request reaches the others, or the default route
		}
	}
	if !all {
		groups = append(groups, g.cfg.Group)
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// route finds the first route that matches a request. If the client has named a group, only that
// group's routes match. If the request's model matters, byModel has the routes that routeByModel
// selects from.
func (s *Settings) route(named, host, asked string) (r Route, byModel []Route) {
	if len(s.Routes) == 0 {
		return s.defaultRoute(named), nil
	}
	host = routing.HostOf(host)
	clean := path.Clean("/" + asked)
	for _, t := range s.Routes {
		t.Group = cmp.Or(t.Group, s.Group)
		t.Resume = cmp.Or(t.Resume, s.Resume)
		t.Protect = t.Protect || s.Protect
		switch {
		case named != "" && named != t.Group, !fitsHost(t.Host, host), !fitsPath(t.Path, clean):
		case t.Model != "":
			byModel = append(byModel, t)
		case byModel == nil:
			return t, nil
		default:
			return t, append(byModel, t)
		}
	}
	if byModel == nil {
		return s.defaultRoute(named), nil
	}
	// The default route would let a request escape its route's limits by omitting the model.
	return byModel[max(0, slices.IndexFunc(byModel, func(t Route) bool { return t.Group == s.Group }))], byModel
}

// allRoutes returns the configured routes followed by the default route.
func (s *Settings) allRoutes() []Route {
	routes := append(slices.Clone(s.Routes), s.defaultRoute(""))
	for i := range routes {
		routes[i].Group = cmp.Or(routes[i].Group, s.Group)
	}
	return routes
}

// defaultRoute is the route of a request that matches none. A client that names another group does
// not get the options that were chosen for Settings.Group, and does not escape the restrictions on
// that group's routes.
func (s *Settings) defaultRoute(named string) Route {
	r := Route{Group: cmp.Or(named, s.Group), Resume: s.Resume, Clients: s.Clients, Protect: s.Protect}
	if r.Group == s.Group {
		r.StoreResponses = s.StoreResponses
		r.Warm = s.Warm
		r.Fallback = s.Fallback
		r.Balance = s.Balance
		return r
	}
	for _, t := range s.Routes {
		if t.Group == r.Group {
			r.Clients = cmp.Or(r.Clients, t.Clients)
			r.Protect = r.Protect || t.Protect
		}
	}
	return r
}

func fitsHost(want, host string) bool {
	want = strings.ToLower(want)
	if below, ok := strings.CutPrefix(want, "*"); ok {
		return strings.HasSuffix(host, below) && len(host) > len(below)
	}
	return want == "" || want == host
}

func fitsPath(want, clean string) bool {
	want = strings.TrimSuffix(want, "/")
	rest, ok := strings.CutPrefix(clean, want)
	return ok && (rest == "" || rest[0] == '/')
}

// strip takes a prefix off a path, if the path as it was written has it. The rest keeps its
// encoding.
func strip(u *url.URL, prefix string) {
	prefix = strings.TrimSuffix(prefix, "/")
	if !fitsPath(prefix, u.Path) {
		return
	}
	raw := cmp.Or(u.RawPath, u.EscapedPath())
	for range len(prefix) + 1 { // and the slash after it
		if strings.HasPrefix(raw, "%") {
			raw = raw[len("%2F"):]
		} else if raw != "" {
			raw = raw[1:]
		}
	}
	u.Path = cmp.Or(u.Path[len(prefix):], "/")
	u.RawPath = "/" + raw
}

func (r Route) policy() exchange.Policy {
	return exchange.Policy{
		Group:    r.Group,
		Balance:  string(r.Balance),
		Resume:   r.Resume,
		Fallback: (*exchange.Fallback)(r.Fallback),
		Standbys: r.Standbys,
		Warm:     r.Warm,
		Protect:  r.Protect,
	}
}

// setRoute gives a request its route, and reads its request line accordingly.
func (x *request) setRoute(route Route, r *http.Request) {
	u := *r.URL
	if route.StripPath {
		strip(&u, route.Path)
	}
	x.route, x.Policy, x.Info = route, route.policy(), reqinfo.New(r.Method, u.Path, r.ContentLength != 0)
}
