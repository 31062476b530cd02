// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/clientside/fallbackurl"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/serverside"
)

const (
	// urlDelay is how long a request waits before it goes to the URL while a standby is about to
	// take over.
	urlDelay = 2 * time.Second
	// standbyProbeTimeout is how long a standby's gate has to respond before the next target is
	// tried.
	standbyProbeTimeout = 250 * time.Millisecond
)

// alternatives is what a request remembers between attempts if it may go to a server without the
// lease, on a route with a fallback or a pool.
type alternatives struct {
	// failed is when each target last failed.
	failed map[target]time.Time
	// urlAllowed is set while the URL may be tried. A request goes there at most once.
	urlAllowed atomic.Bool
}

// allowFallback lets a client's stateless request use its route's fallback.
func (c *call) allowFallback(req *http.Request) {
	c.alternatives = &alternatives{}
	c.alternatives.urlAllowed.Store(fallbackurl.MayTake(c.Exchange, req))
}

// avoid notes that a target has failed, so that the next attempts prefer the others.
func (a *alternatives) avoid(failed target) {
	if a.failed == nil {
		a.failed = map[target]time.Time{}
	}
	failed.silent = false // it is the same target once it is no longer silent
	a.failed[failed] = time.Now()
	if failed.isURL() {
		a.urlAllowed.Store(false)
	}
}

// avoids reports whether a target failed within the last Cooldown. a may be nil.
func (a *alternatives) avoids(dest target) bool {
	return a != nil && time.Since(a.failed[dest]) < Cooldown
}

// urlTerms says when a request may go to the fallback URL.
type urlTerms struct {
	// allowed is set if the request may go there at all.
	allowed bool
	// overdue is set if it need not wait for a standby to take over.
	overdue bool
}

// chooseFallback returns a fallback target, or false if none is usable. regular is the target that
// the request would have otherwise: one that is silent or has just failed it, or the zero target if
// there is none.
func (g *Gate) chooseFallback(call *call, regular target) (target, bool) {
	// A late renewal alone does not justify the URL: the primary's gate must be unresponsive too.
	primaryLost := regular.silent && g.primaryUnresponsive(regular.node)
	onlyLate := regular.silent && !primaryLost
	// The URL has another model, which cannot continue a stream.
	resuming := call.resuming()

	return g.fallbackTarget(&call.Policy, call.alternatives, urlTerms{
		allowed: call.alternatives.urlAllowed.Load() && !resuming && !onlyLate,
		overdue: primaryLost || call.allowance().Held >= urlDelay,
	})
}

// fallbackTarget returns the first usable fallback target of a route. It skips those that state
// avoids. state may be nil.
func (g *Gate) fallbackTarget(route *exchange.Policy, state *alternatives, url urlTerms) (target, bool) {
	local := g.serverSide.Server(route.Group)
	standbys := g.cfg.Cluster.Candidates(route.Group)
	hasQuorum := g.cfg.Cluster.Quorum()
	for _, kind := range route.Fallback.Targets {
		switch kind {
		case exchange.FallbackStandby:
			if dest, ok := g.fallbackStandby(standbys, local, state); ok {
				return dest, true
			}
		case exchange.FallbackLocal:
			// The local server stands in only while the cluster has no quorum to elect a primary.
			dest := target{local: local, fallback: kind}
			if !hasQuorum && local.AcceptsFallback() && !state.avoids(dest) {
				return dest, true
			}
		default:
			// Any other entry is the URL itself, which is always the last.
			//
			// A switchover must not send prompts elsewhere, so the URL is not used while the
			// cluster can elect a successor, unless that is overdue.
			canElect := hasQuorum && len(standbys) > 0
			return target{fallback: exchange.FallbackURL}, url.allowed && (url.overdue || !canElect)
		}
	}
	return target{}, false
}

// fallbackStandby returns the first of the standbys that is usable as a fallback target. local is
// the group's server on this node, or nil.
func (g *Gate) fallbackStandby(standbys []string, local *serverside.Server, state *alternatives) (target, bool) {
	timeout := cmp.Or(g.cfg.ProbeTimeout, standbyProbeTimeout)
	for _, node := range standbys {
		dest := target{fallback: exchange.FallbackStandby}
		var usable bool
		if node == g.cfg.Node {
			dest.local = local
			usable = local.AcceptsFallback()
		} else {
			dest.node = node
			usable = !g.gates.Unresponsive(node, timeout)
		}
		if usable && !state.avoids(dest) {
			return dest, true
		}
	}
	return target{}, false
}
