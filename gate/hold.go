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
	limits, began := g.cfg.Limits, time.Now()
	if x.until.IsZero() {
		x.until = began.Add(limits.HoldTime)
	}
	if x.fallback != nil {
		x.fallback.avoid(failed)
		if began.After(x.until) { // targets that fail slowly could alternate forever
			return g.holdTimeout(f)
		} else if t, none := g.choose(x); none == nil && (t.fallback != "" || t.balanced) {
			return nil
		}
	}
	if refusal := g.startHolding(x, f); refusal != nil {
		return refusal
	}
	defer g.held.Add(-1)
	if x.client != nil {
		defer x.client.Dequeue()
	}
	defer x.spans.hold(f).End()
	defer func() { x.held += time.Since(began) }()
	x.pause = min(max(2*x.pause, firstPause), lastPause)
	pause, end := time.NewTimer(x.pause), time.NewTimer(time.Until(x.until))
	defer pause.Stop()
	defer end.Stop()
	var poll <-chan time.Time
	if x.unread() || x.fallback != nil { // nothing signals a lost quorum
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
		// A server that failed in the pool needs the same pause as the primary.
		same := t == failed || failed.balanced && t.name(g.cfg.Node) == failed.name(g.cfg.Node)
		if none == nil && (rested || !same) {
			return nil
		}
		select {
		case <-changed:
		case <-roles:
		case <-poll:
		case <-pause.C:
			rested = true
		case <-end.C:
			return g.holdTimeout(f)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// startHolding counts a request as held, or refuses it. A refused request is never counted, not even
// briefly: a flood of them would take the places of other clients.
func (g *Gate) startHolding(x *exchange, f *failure) *failure {
	g.holdMu.Lock()
	defer g.holdMu.Unlock()
	held := g.held.Load() + 1
	if held > g.heldLimit(x) {
		return &failure{status: http.StatusServiceUnavailable, started: f.started, reason: f.reason + ", and too many requests are already waiting"}
	}
	if x.client != nil {
		if refusal := g.enqueue(x, held, f); refusal != nil {
			return refusal
		}
	}
	g.held.Add(1)
	return nil
}

// holdTimeout is the failure of a request that has waited for the whole hold time.
func (g *Gate) holdTimeout(f *failure) *failure {
	return &failure{status: http.StatusServiceUnavailable, started: f.started, reason: f.reason + "; timed out after waiting " + g.cfg.Limits.HoldTime.String()}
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
	// retryable: another attempt may follow this one. url: that may go to the fallback URL.
	retryable, url bool
}

// follow notes that another gate works on a request, until the attempt ends.
func (g *Gate) follow(x *exchange, t target) {
	x.leave = g.forget
	g.mu.Lock()
	defer g.mu.Unlock()
	g.remote[x] = remote{
		target: t, lost: t.silent, url: x.fallback != nil && x.fallback.url,
		retryable: t.silent || x.lost+1 < maxLost && x.losses+1 < maxLosses,
	}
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
		// A node that is granted the group again continues its paused responses, or cuts them itself.
		replaced := r.epoch < p.Epoch && r.node != p.Holder
		switch {
		case !known || r.epoch == 0:
			continue
		case !replaced:
			// While nobody serves, what was known of the old primary still holds: it may have given its lease back.
			r.lost = p.Silent || r.lost && p.Node == ""
		case r.replaced.IsZero():
			r.replaced = now
		}
		g.remote[x] = r
		since := x.since.Load()
		if replaced && since != 0 && now.Sub(time.Unix(0, since)) >= followed && (r.lost || !x.mayDetach && now.Sub(r.replaced) >= planned) {
			x.cancel(errReplaced)
		}
	}
}
