// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"net"
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

// groupOf is the group of requests that say nothing of theirs.
func groupOf(cfg Config) string {
	if cfg.Group == "" && len(cfg.Instances) == 1 {
		return cfg.Instances[0].Group
	}
	return cmp.Or(cfg.Group, hastate.DefaultGroup)
}

// Groups are those to which requests are led that name none, without repetitions.
func (g *Gate) Groups() []string {
	groups, all := []string{}, false
	for _, t := range g.cfg.Routes {
		groups = append(groups, cmp.Or(t.Group, g.cfg.Group))
		anywhere := t.Host == "" && strings.Trim(t.Path, "/") == ""
		if all = all || anywhere; anywhere && t.Model == "" {
			break // the others, and the group without a route, are never asked for
		}
	}
	if !all {
		groups = append(groups, g.cfg.Group)
	}
	slices.Sort(groups)
	return slices.Compact(groups)
}

// route finds the route of a request for a path of a host. A group that the client has named wins; of that
// group's routes it then is the first that fits.
// If the request's model matters, byModel has the routes that routeByModel selects from.
func (s *Settings) route(named, host, asked string) (r Route, byModel []Route) {
	if len(s.Routes) == 0 {
		return s.defaultRoute(named), nil
	}
	host, clean := hostOf(host), path.Clean("/"+asked)
	for _, t := range s.Routes {
		t.Group, t.Resume = cmp.Or(t.Group, s.Group), cmp.Or(t.Resume, s.Resume)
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

// defaultRoute is the route of a request that matches none. A client that names another group does
// not get the options that were chosen for Settings.Group, and does not escape the restrictions on
// that group's routes.
func (s *Settings) defaultRoute(named string) Route {
	r := Route{Group: cmp.Or(named, s.Group), Resume: s.Resume, Clients: s.Clients, Protect: s.Protect}
	if r.Group == s.Group {
		r.StoreResponses = s.StoreResponses
		r.Warm, r.Fallback, r.Balance = s.Warm, s.Fallback, s.Balance
		return r
	}
	for _, t := range s.Routes {
		if t.Group == r.Group {
			r.Clients, r.Protect = cmp.Or(r.Clients, t.Clients), r.Protect || t.Protect
		}
	}
	return r
}

// candidates returns the standbys that may serve in place of a group's primary, best first.
func (c *Config) candidates(group string) []string {
	if c.Candidates == nil {
		return c.Cluster.Standbys(group)
	}
	return c.Candidates(group)
}

// hostOf is the name in a Host header, in lower case.
func hostOf(s string) string {
	if host, _, err := net.SplitHostPort(s); err == nil {
		s = host
	}
	return strings.ToLower(strings.TrimSuffix(s, "."))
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

// strip takes a prefix off a path, if the path as it was written has it. The rest keeps its encoding.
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
	u.Path, u.RawPath = cmp.Or(u.Path[len(prefix):], "/"), "/"+raw
}

// describe returns what the request line says about a request on its route.
func (x *exchange) describe(r *http.Request) reqinfo.Info {
	u := *r.URL
	if x.StripPath {
		strip(&u, x.Path)
	}
	return reqinfo.New(r.Method, u.Path, r.ContentLength != 0)
}

// keepPath makes net/http send the path as the client wrote it. It would otherwise decode and
// re-encode all of a path that has one unusual character, which turns %2F into a slash.
func keepPath(u *url.URL) {
	switch {
	case u.RawPath == "" || u.RawPath == u.EscapedPath():
	case strings.HasPrefix(u.RawPath, "//"): // as Opaque it would be sent as an authority
		segments := strings.Split(u.RawPath, "/")
		for i, s := range segments {
			s, _ = url.PathUnescape(s) // net/http has validated it
			segments[i] = url.PathEscape(s)
		}
		u.RawPath = strings.Join(segments, "/")
	default:
		u.Opaque = u.RawPath
	}
}
