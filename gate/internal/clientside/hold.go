// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
)

// The pause between two attempts at the same primary doubles from firstPause to lastPause.
const firstPause, lastPause = 5 * time.Millisecond, time.Second

// pollClient is how often a held request with an unread body checks that its client is still there.
const pollClient = 100 * time.Millisecond

// hold keeps a request until another attempt is worthwhile: at another target than the one that has
// just failed, or at the same after a pause. f explains a timeout.
func (g *Gate) hold(ctx context.Context, x *call, failed target, f *protocol.Failure) error {
	limits := g.cfg.Limits
	began := time.Now()
	g.awaitsStart(x)
	left := x.allowance()
	if x.fallback != nil {
		x.fallback.avoid(failed)
		x.mu.Lock()
		racing := x.racing()
		x.mu.Unlock()
		if racing { // its second attempt may have the response already
			return nil
		}
		if left.Held >= limits.HoldTime {
			return holdTimeout(f, limits.HoldTime)
		}
		if t, none := g.choose(x); none == nil && (t.fallback != "" || t.balanced) {
			return nil
		}
	}
	if !left.MayWait() {
		return x.giveUp(f)
	}
	if refusal := g.startHolding(x, f); refusal != nil {
		return refusal
	}
	defer g.held.Add(-1)
	if x.Client != nil {
		defer x.Client.Dequeue()
	}
	defer x.Spans.Hold(f).End()
	counted := began
	count := func() {
		x.budget.Hold(time.Since(counted))
		counted = time.Now()
	}
	defer func() {
		count()
		x.Result.Held += time.Since(began)
		x.history.noteWait(time.Since(began))
	}()
	x.pause = min(max(2*x.pause, firstPause), lastPause)
	pause := time.NewTimer(x.pause)
	end := time.NewTimer(limits.HoldTime - left.Held)
	defer pause.Stop()
	defer end.Stop()
	var poll <-chan time.Time
	if x.Unread() || x.fallback != nil { // nothing signals a lost quorum
		ticker := time.NewTicker(pollClient)
		defer ticker.Stop()
		poll = ticker.C
	}
	starts := time.NewTicker(min(queueCheck, limits.HoldTime/2+1))
	defer starts.Stop()
	for rested := false; ; count() {
		if x.ClientLeft() {
			x.Cancel(context.Canceled)
			return context.Canceled
		}
		if rerouted := x.Rerouted(); rerouted != nil && !f.Started && x.stream == nil && x.parent == nil {
			return rerouted
		}
		changed := g.cfg.Cluster.Changed()
		roles := g.cfg.Cluster.RolesChanged()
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
		case <-starts.C:
			if g.awaitsStart(x) {
				counted = time.Now()
				end.Reset(limits.HoldTime)
			}
		case <-pause.C:
			rested = true
		case <-end.C:
			return holdTimeout(f, limits.HoldTime)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// awaitsStart reports whether a server of the request's group is being started. The hold time then
// restarts, and a client that has waited that long gets keep-alives.
func (g *Gate) awaitsStart(x *call) bool {
	starting := g.cfg.Cluster.Primary(x.Group).Starting
	if starting {
		x.budget.Served()
	}
	if x.KeepAlive != nil && x.parent == nil && x.stream == nil {
		x.KeepAlive(starting && time.Since(x.Began) >= g.cfg.Limits.HoldTime)
	}
	return starting
}

// startHolding counts a request as held, or refuses it. A refused request is never counted, not
// even briefly: a flood of them would take the places of other clients.
func (g *Gate) startHolding(x *call, f *protocol.Failure) *protocol.Failure {
	const anonymousShare = 8 // requests without a key may fill an eighth of the places
	g.holdMu.Lock()
	defer g.holdMu.Unlock()
	held := g.held.Load() + 1
	limit := int64(g.cfg.Limits.Held)
	if held > limit || g.cfg.HasKeys && x.KeyName == "" && held > limit/anonymousShare {
		return &protocol.Failure{
			Status:  http.StatusServiceUnavailable,
			Started: f.Started,
			Reason:  f.Reason + ", and too many requests are already waiting",
		}
	}
	if x.Client != nil && !x.Client.Enqueue(limit-held+1) {
		return x.Reject("held", &protocol.Failure{
			Status: http.StatusTooManyRequests, Started: f.Started, RetryAfter: time.Second,
			Reason: f.Reason + ", and this client already has its share of the waiting requests",
		})
	}
	g.held.Add(1)
	return nil
}

// holdTimeout is the failure of a request that has waited for the whole hold time.
func holdTimeout(f *protocol.Failure, holdTime time.Duration) *protocol.Failure {
	return &protocol.Failure{
		Status:  http.StatusServiceUnavailable,
		Started: f.Started,
		Reason:  f.Reason + "; timed out after waiting " + holdTime.String(),
	}
}
