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
	left := x.allowance()
	if x.fallback != nil {
		x.fallback.avoid(failed)
		x.mu.Lock()
		racing := x.racing()
		x.mu.Unlock()
		if racing { // its rival may have the response already
			return nil
		} else if left.Held >= limits.HoldTime {
			return holdTimeout(f, limits.HoldTime)
		} else if t, none := g.choose(x); none == nil && (t.fallback != "" || t.balanced) {
			return nil
		}
	}
	if !left.MayWait() {
		return x.giveUp(f)
	} else if refusal := g.startHolding(x, f); refusal != nil {
		return refusal
	}
	defer g.held.Add(-1)
	if x.client != nil {
		defer x.client.Dequeue()
	}
	defer x.spans.hold(f).End()
	counted := began
	count := func() {
		x.budget.Hold(time.Since(counted))
		counted = time.Now()
	}
	defer func() {
		count()
		x.held += time.Since(began)
		x.story.noteWait(time.Since(began))
	}()
	x.pause = min(max(2*x.pause, firstPause), lastPause)
	pause, end := time.NewTimer(x.pause), time.NewTimer(limits.HoldTime-left.Held)
	defer pause.Stop()
	defer end.Stop()
	var poll <-chan time.Time
	if x.unread() || x.fallback != nil { // nothing signals a lost quorum
		ticker := time.NewTicker(pollClient)
		defer ticker.Stop()
		poll = ticker.C
	}
	for rested := false; ; count() {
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
			return holdTimeout(f, limits.HoldTime)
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
func holdTimeout(f *failure, holdTime time.Duration) *failure {
	return &failure{status: http.StatusServiceUnavailable, started: f.started, reason: f.reason + "; timed out after waiting " + holdTime.String()}
}
