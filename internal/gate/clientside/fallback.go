// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"net/http"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/clientside/fallbackurl"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// urlDelay is how long a request waits before it goes to the URL while a standby is about to take
// over.
const urlDelay = 2 * time.Second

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

// urlIsDue reports whether a request that no server can take goes to the fallback URL now. primary is
// one that is silent or has just failed it, or the zero target if there is none.
func (g *Gate) urlIsDue(call *call, primary target) bool {
	// The URL has another model, which cannot continue a stream.
	if call.Fallback.URL() == "" || !call.alternatives.urlAllowed.Load() || call.resuming() {
		return false
	}

	// A late renewal alone does not justify the URL: the primary's gate must be unresponsive too.
	if primary.silent {
		return g.primaryUnresponsive(primary.node)
	}

	// A switchover must not send prompts elsewhere, so the request first waits for a successor.
	canElect := g.cfg.Cluster.Quorum() && len(g.cfg.Cluster.Candidates(call.Group)) > 0
	return !canElect || call.allowance().Held >= urlDelay
}

// hasFallback reports whether a route's fallback could take a request now. urlAllowed is set if that
// request may go to a URL.
func (g *Gate) hasFallback(route *exchange.Policy, urlAllowed bool) bool {
	_, hasServer := g.firstUsable(g.substitutes(route), nil)
	return hasServer || (urlAllowed && route.Fallback.URL() != "")
}
