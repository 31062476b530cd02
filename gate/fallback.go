// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// The values of Fallback.Targets other than a URL.
const (
	// FallbackStandby is a ready standby with the primary's model.
	FallbackStandby = "standby"
	// FallbackLocal is this node's own healthy instance, while there is no quorum.
	FallbackLocal = "local"
)

// fallbackURL is a URL target's name in headerFallback and in metrics.
const fallbackURL = "url"

const (
	// urlDelay is how long a request waits before it goes to the URL while a standby is about to take over.
	urlDelay = 2 * time.Second
	// standbyProbeTimeout is how long a standby's gate has to respond before the next target is tried.
	standbyProbeTimeout = 250 * time.Millisecond
)

// Fallback says who serves a route's stateless inference requests while the primary cannot. It gives up
// the guarantee that one server serves at a time, and such a request may run twice.
type Fallback struct {
	// Targets are tried in order: FallbackStandby, FallbackLocal, and last the base URL of another server.
	Targets []string
	// Authorization returns the Authorization header for the URL. If it is nil, none is sent.
	Authorization func() string `json:"-"`
	// Model replaces the model name in requests to the URL, unless it is empty.
	Model string
}

// URL returns the URL among the targets, or "" if there is none.
func (f *Fallback) URL() string {
	if f == nil || len(f.Targets) == 0 || !strings.Contains(f.Targets[len(f.Targets)-1], "://") {
		return ""
	}
	return f.Targets[len(f.Targets)-1]
}

func (f *Fallback) validate() error {
	for i, name := range f.Targets {
		switch {
		case strings.Contains(name, "://") && i < len(f.Targets)-1:
			return errors.New("a URL is the last resort: list at most one, at the end")
		case strings.Contains(name, "://"):
			return validateFallbackURL(name)
		case name != FallbackStandby && name != FallbackLocal:
			return fmt.Errorf("unknown target %q: use %s, %s or a URL such as https://api.example.org/v1", name, FallbackStandby, FallbackLocal)
		case slices.Contains(f.Targets[:i], name):
			return fmt.Errorf("%s is listed twice", name)
		}
	}
	if f.Authorization != nil || f.Model != "" {
		return errors.New("an API key or model name needs a URL among the targets")
	} else if len(f.Targets) == 0 {
		return errors.New("there is no target")
	}
	return nil
}

// fallbackState is what a request that may fall back remembers between attempts.
type fallbackState struct {
	// failed is when each target last failed.
	failed map[target]time.Time
	// url is whether the URL may be tried. A request goes there at most once.
	url atomic.Bool
}

// allowFallback lets a client's stateless request use its route's fallback.
func (x *exchange) allowFallback(r *http.Request) {
	looped := slices.ContainsFunc(r.Header["Via"], func(via string) bool { return strings.Contains(via, viaFallback) })
	otherModel := x.ModelSpecific && x.Fallback.Model != ""
	x.idempotent, x.fallback = true, &fallbackState{}
	x.fallback.url.Store(r.Method == http.MethodPost && !x.grpc && !looped && !otherModel)
	x.mayDetach = slices.Contains(x.Fallback.Targets, FallbackStandby)
}

// avoid notes that a target has failed, so that the next attempts prefer the others.
func (s *fallbackState) avoid(t target) {
	if s.failed == nil {
		s.failed = map[target]time.Time{}
	}
	t.silent = false
	if s.failed[t] = time.Now(); t.fallback == fallbackURL {
		s.url.Store(false)
	}
}

// avoids reports whether a target failed a moment ago. s may be nil.
func (s *fallbackState) avoids(t target) bool { return s != nil && time.Since(s.failed[t]) < cooldown }

// fallbackTarget returns the first usable target of a route. Unless the primary is overdue, the URL is not
// used while the cluster can elect a successor: a switchover must not send prompts elsewhere.
func (g *Gate) fallbackTarget(r *Route, s *fallbackState, url, overdue bool) (target, bool) {
	b, standbys := g.local[r.Group], g.cfg.candidates(r.Group)
	quorum := g.cfg.Quorum == nil || g.cfg.Quorum()
	for _, name := range r.Fallback.Targets {
		switch name {
		case FallbackStandby:
			for _, node := range standbys {
				t, usable := target{node: node, fallback: name}, !g.gates.Unresponsive(node, cmp.Or(g.cfg.probeTimeout, standbyProbeTimeout))
				if node == g.cfg.Node {
					t, usable = target{local: b, fallback: name}, b.acceptsFallback()
				}
				if usable && !s.avoids(t) {
					return t, true
				}
			}
		case FallbackLocal:
			if t := (target{local: b, fallback: name}); !quorum && b.acceptsFallback() && !s.avoids(t) {
				return t, true
			}
		default:
			return target{fallback: fallbackURL}, url && (overdue || !quorum || len(standbys) == 0)
		}
	}
	return target{}, false
}

// acceptsFallback reports whether there is an instance that can serve a request without a lease.
func (b *localServer) acceptsFallback() bool {
	return b != nil && b.Ready() && (b.Available == nil || b.Available())
}

// markFallback tells the client that a response is from a fallback target.
func (m *metrics) markFallback(x *exchange, t target, res *http.Response) {
	res.Header.Set(headerFallback, t.fallback)
	m.fallbacks.WithLabelValues(x.label(), t.fallback, "served").Inc()
}
