// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net/http"
	"time"
)

// The time between two attempts at the same primary, which grows.
const firstPause, lastPause = 5 * time.Millisecond, time.Second

// pollClient is how often a held request with an unread body checks that its client is still there.
const pollClient = 100 * time.Millisecond

// hold keeps a request until another attempt is worth while: at another primary than the one that
// has just failed, or at the same after a pause. The failure is what to say if that
// takes too long.
func (g *Gate) hold(ctx context.Context, x *exchange, failed target, f *failure) error {
	limits := g.cfg.Limits
	defer g.held.Add(-1)
	if g.held.Add(1) > int64(limits.Held) {
		return &failure{status: http.StatusServiceUnavailable, started: f.started, reason: f.reason + ", and too many requests are already waiting"}
	}
	defer x.spans.hold(f).End()
	began := time.Now()
	defer func() { x.held += time.Since(began) }()
	if x.until.IsZero() {
		x.until = began.Add(limits.HoldTime)
	}
	x.pause = min(max(2*x.pause, firstPause), lastPause)
	pause, end := time.NewTimer(x.pause), time.NewTimer(time.Until(x.until))
	defer pause.Stop()
	defer end.Stop()
	var poll <-chan time.Time
	if x.unread() {
		ticker := time.NewTicker(pollClient)
		defer ticker.Stop()
		poll = ticker.C
	}
	for rested := false; ; {
		if x.clientLeft() {
			x.all(context.Canceled)
			return context.Canceled
		}
		changed, roles := g.cfg.Cluster.Changed(), g.rolesChanged()
		t, none := g.choose(x)
		if none == nil && (rested || t != failed) {
			return nil
		}
		select {
		case <-changed:
		case <-roles:
		case <-poll:
		case <-pause.C:
			rested = true
		case <-end.C:
			return &failure{status: http.StatusServiceUnavailable, started: f.started, reason: f.reason + "; timed out after waiting " + limits.HoldTime.String()}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// followed is the time that another gate has for the end of an answer once its primary is replaced.
const followed = time.Second

// planned is that time if its host was heard of to the last: it has ended all answers itself, and they are on their way.
const planned = 10 * time.Second

// remote is where another gate works on a request.
type remote struct {
	target
	// lost: nothing was heard of the primary when it was last seen. replaced is when another one first was.
	lost     bool
	replaced time.Time
}

// follow notes that another gate works on a request, until the attempt ends.
func (g *Gate) follow(x *exchange, t target) {
	x.leave = g.forget
	g.mu.Lock()
	defer g.mu.Unlock()
	g.remote[x] = remote{target: t, lost: t.silent}
}

func (g *Gate) forget(x *exchange) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.remote, x)
}

// abandon cuts requests that wait for a primary which was replaced: its host may be lost or hang, and
// would never say so.
func (g *Gate) abandon(now time.Time) {
	newest := map[string]Primary{}
	g.mu.Lock()
	for x, r := range g.remote {
		if r.epoch != 0 {
			newest[x.Group] = Primary{}
		}
	}
	g.mu.Unlock()
	for group := range newest { // not under mu: the answer may wait for a disk, and RoleChanged for mu
		newest[group] = g.cfg.Cluster.Primary(group)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for x, r := range g.remote {
		p, known := newest[x.Group]
		switch {
		case !known || r.epoch == 0:
			continue
		case r.epoch >= p.Epoch:
			// While nobody serves, what was known of the old primary still holds: it may have given its lease back.
			r.lost = p.Silent || r.lost && p.Node == ""
		case r.replaced.IsZero():
			r.replaced = now
		}
		g.remote[x] = r
		since := x.since.Load()
		if r.epoch < p.Epoch && since != 0 && now.Sub(time.Unix(0, since)) >= followed && (r.lost || now.Sub(r.replaced) >= planned) {
			x.cancel(errReplaced)
		}
	}
}
