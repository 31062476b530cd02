// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// The pause between two attempts at the same primary doubles from firstPause to lastPause.
const (
	firstPause = 5 * time.Millisecond
	lastPause  = time.Second
)

// holdPoll is how often a held request checks for what nothing signals: that the client of an
// unread body has left, or that the loss of quorum has made a fallback target usable.
const holdPoll = 100 * time.Millisecond

// suspectPause is how long a request waits after its second lost server. The gates learn meanwhile that
// it is confined.
const suspectPause = time.Second

// heldRequest is a request that waits for a target after a failure.
type heldRequest struct {
	call *call
	// failed is the target that has just failed, or the zero target if there was none.
	failed target
	// failure is the reason for the wait. The client gets it if the wait times out.
	failure *protocol.Failure
	// charged is the time up to which the wait has been charged to the request's budget.
	charged time.Time
}

// hold keeps a request until another attempt is worthwhile: at another target than the one that has
// just failed, or at the same after a pause. It returns an error if the request must end instead.
func (g *Gate) hold(ctx context.Context, call *call, failed target, failure *protocol.Failure) error {
	holdTime := g.cfg.Limits.HoldTime
	began := time.Now()
	g.extendHoldIfStarting(call)
	allowance := call.allowance()
	if allowance.NeedsCrash() && allowance.Failures > call.pausedAfter {
		call.pausedAfter = allowance.Failures
		if err := retry.Sleep(ctx, suspectPause); err != nil {
			return context.Cause(ctx)
		}
	}

	// A request that needs no lease does not wait if a pool or a fallback target can take it.
	if call.needsNoLease() {
		call.alternatives.avoid(failed)
		call.mu.Lock()
		racing := call.racing()
		call.mu.Unlock()
		if racing {
			return nil // its hedge may have the response already
		}
		if allowance.Held >= holdTime {
			return g.holdTimeout(call, failure)
		}
		dest, chooseErr := g.choose(call)
		if chooseErr == nil && (dest.fallback != "" || dest.balanced) {
			return nil
		}
	}

	// Take one of the places for held requests.
	if refusal := g.startHolding(call, failure); refusal != nil {
		return refusal
	}
	defer g.stopHolding(call)

	// Wait, and record for how long.
	span := call.Spans.Hold(failure)
	defer span.End()
	held := heldRequest{call: call, failed: failed, failure: failure, charged: began}
	defer func() {
		held.charge()
		call.Result.Held += time.Since(began)
		call.history.noteWait(time.Since(began))
	}()
	return g.awaitTarget(ctx, &held, holdTime-allowance.Held)
}

// awaitTarget returns nil once a held request has a target to try. It returns an error if timeLeft
// runs out, the client leaves, or the request is to start over with newer routes.
func (g *Gate) awaitTarget(ctx context.Context, held *heldRequest, timeLeft time.Duration) error {
	call := held.call
	holdTime := g.cfg.Limits.HoldTime

	// Set the timers: the pause before the same target is tried again, and the end of the wait.
	call.pause = min(max(2*call.pause, firstPause), lastPause)
	pause := time.NewTimer(call.pause)
	defer pause.Stop()
	deadline := time.NewTimer(timeLeft)
	defer deadline.Stop()

	// poll stays nil, and never fires, unless there is something to poll: see holdPoll.
	var poll <-chan time.Time
	if call.Unread() || call.needsNoLease() {
		ticker := time.NewTicker(holdPoll)
		defer ticker.Stop()
		poll = ticker.C
	}

	// Check for a starting server at least twice per hold time. A ticker needs an interval above 0.
	startCheck := time.NewTicker(min(pool.QueueCheck, holdTime/2+1))
	defer startCheck.Stop()

	pauseOver := false
	for {
		if call.ClientLeft() {
			call.Cancel(context.Canceled)
			return context.Canceled
		}

		// Only a client's request that no server has started may move to newer routes.
		mayStartOver := !held.failure.Started && !call.resuming() && !call.isHedge()
		if rerouted := call.Rerouted(); rerouted != nil && mayStartOver {
			return rerouted
		}

		// Get the channels before choosing, so that no change in between is missed.
		clusterChanged := g.cfg.Cluster.Changed()
		rolesChanged := g.cfg.Cluster.RolesChanged()
		dest, chooseErr := g.choose(call)
		if chooseErr == nil && (pauseOver || !held.needsPause(dest, g.cfg.Node)) {
			return nil
		}

		select {
		case <-clusterChanged:
		case <-rolesChanged:
		case <-poll:
		case <-startCheck.C:
			starting := g.extendHoldIfStarting(call)
			if starting { // the hold time begins again
				held.charged = time.Now()
				deadline.Reset(holdTime)
			}
		case <-pause.C:
			pauseOver = true
		case <-deadline.C:
			return g.holdTimeout(call, held.failure)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		g.cfg.Pacer.Wait(g.held.Load()) // a change wakes all held requests at once
		held.charge()
	}
}

// needsPause reports whether dest is the target that has just failed. A server that failed as a
// member of the pool needs the same pause when it is chosen as the primary. self is this node.
func (h *heldRequest) needsPause(dest target, self string) bool {
	if h.failed.balanced {
		return dest.name(self) == h.failed.name(self)
	}
	return dest == h.failed
}

// charge adds the time since the last charge to the hold time that the request has used.
func (h *heldRequest) charge() {
	h.call.budget.Hold(time.Since(h.charged))
	h.charged = time.Now()
}

// extendHoldIfStarting restarts a request's hold time if a server of its group is being started,
// for up to routing.MaxStartWait, and reports whether it has. It also keeps the connection of a
// client alive that has no response yet.
func (g *Gate) extendHoldIfStarting(call *call) bool {
	primary := g.cfg.Cluster.Primary(call.Group)
	awaitsRestart := routing.AwaitsRestart(primary, g.cfg.Limits.HoldTimeIsSet, call.out)
	if call.resuming() && call.stream.awaitsServer {
		// To this stream, the servers that work are of no use.
		awaitsRestart = primary.AnyRestarting && !g.cfg.Limits.HoldTimeIsSet
	}
	starting := primary.Starting || (awaitsRestart && !g.mayHaveCausedOutage(call))
	if starting {
		starting = call.extendHold()
	}
	if call.KeepAlive != nil && !call.isHedge() && !call.resuming() {
		// A keep-alive may send the response headers only once the client has waited for a whole
		// hold time, and a server is still starting.
		mayBeginResponse := starting && time.Since(call.Began) >= g.cfg.Limits.HoldTime
		call.KeepAlive(mayBeginResponse)
	}
	return starting
}

// mayHaveCausedOutage reports whether a request has lost its group's only server. It could crash that
// again after the restart, which it would not reach without a gate.
func (g *Gate) mayHaveCausedOutage(call *call) bool {
	inPool := call.balancing != nil && g.pools[call.Group].UsuallyHasSeveral()
	return call.allowance().Failures > 0 && !inPool
}

// extendHold restarts the hold time of a request whose server is expected to come, for up to
// routing.MaxStartWait. It reports whether it has.
func (c *call) extendHold() bool {
	if c.awaitsStartSince.IsZero() {
		c.awaitsStartSince = time.Now()
	}
	if time.Since(c.awaitsStartSince) >= routing.MaxStartWait {
		return false
	}
	c.budget.Served() // this resets the hold time
	return true
}

// startHolding counts a request as held, or refuses it. A refused request is never counted, not
// even briefly: a flood of them would take the places of other clients.
func (g *Gate) startHolding(call *call, failure *protocol.Failure) *protocol.Failure {
	const anonymousShare = 8 // requests without a key may fill an eighth of the places
	g.holdMu.Lock()
	defer g.holdMu.Unlock()

	held := g.held.Load() + 1 // including this request
	limit := int64(g.cfg.Limits.Held)
	anonymous := g.cfg.HasKeys && call.KeyName == ""
	if held > limit || (anonymous && held > limit/anonymousShare) {
		return &protocol.Failure{
			Status:  http.StatusServiceUnavailable,
			Started: failure.Started,
			Reason:  failure.Reason + ", and too many requests are already waiting",
		}
	}

	// On a route with client limits, one client may take only a share of the free places.
	freePlaces := limit - held + 1
	if call.Client != nil && !call.Client.Enqueue(freePlaces) {
		return call.Reject("held", &protocol.Failure{
			Status:     http.StatusTooManyRequests,
			Started:    failure.Started,
			RetryAfter: time.Second,
			Reason:     failure.Reason + ", and this client already has its share of the waiting requests",
		})
	}
	g.held.Add(1)
	g.heldByGroup[call.Group]++
	return nil
}

// stopHolding returns the place that startHolding has given a request.
func (g *Gate) stopHolding(call *call) {
	if call.Client != nil {
		call.Client.Dequeue()
	}
	g.held.Add(-1)

	g.holdMu.Lock()
	defer g.holdMu.Unlock()
	g.heldByGroup[call.Group]--
	if g.heldByGroup[call.Group] == 0 {
		delete(g.heldByGroup, call.Group)
	}
}

// holdTimeout returns the failure of a request that has waited for the whole hold time.
func (g *Gate) holdTimeout(call *call, failure *protocol.Failure) *protocol.Failure {
	waited := g.cfg.Limits.HoldTime
	if !call.awaitsStartSince.IsZero() {
		waited = max(waited, time.Since(call.awaitsStartSince).Round(time.Second))
	}
	return &protocol.Failure{
		Status:  http.StatusServiceUnavailable,
		Started: failure.Started,
		Reason:  failure.Reason + "; " + g.cfg.Cluster.Primary(call.Group).TimeoutReason(waited),
	}
}
