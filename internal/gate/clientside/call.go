// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/serverside"
)

// call is a client's request, with what its attempts need to remember. It implements
// exchange.Owner and pool.Attempts.
type call struct {
	*exchange.Exchange
	gate *Gate
	// out is the request that each attempt starts from.
	out *http.Request
	// resendAllowed is set for a POST that may be sent again because its route resumes. A request
	// with alternatives may be sent again even without it.
	resendAllowed bool
	// isTurn is set once a primary that runs the request as a turn has been chosen for it.
	isTurn atomic.Bool
	// turnKey is the Idempotency-Key that this gate supplies, or empty.
	turnKey string
	// parsed returns the parsed request, which its stream needs. It may be nil.
	parsed func() *dialect.Request
	// alternatives is nil unless a server without the lease may serve the request: one of a pool,
	// or a target of the route's Fallback.
	alternatives *alternatives
	// balancing is nil unless a pool may serve the request. alternatives is then set too.
	balancing *pool.Request
	// primaryOnly is set once a member has refused to serve the request without the lease.
	primaryOnly bool
	// confined is set once a server's gate has left the request to another server, after crashes.
	confined bool
	// hasCrashedServer is set if the request ends because it has crashed the server that it is confined to.
	hasCrashedServer bool
	// outdone has the nodes whose servers have answered the request with an error, or unusably.
	outdone []string
	// hungAt is the node at which it had no output until its hedge won, or empty.
	hungAt string
	// hasRetriedUnusable is set once an unusable answer has been discarded.
	hasRetriedUnusable bool
	// gotUnusable is set if the client gets one.
	gotUnusable bool
	// wasShed is set once a gate that is short of CPU has refused the request.
	wasShed bool

	// budget decides whether the request may run again. A hedge uses its parent's.
	budget attempts.Budget
	// history has the failed attempts, for the log. A hedge uses its parent's.
	history history
	// pause is the latest pause before a retry at the same target. Each hold doubles it.
	pause time.Duration
	// awaitsStartSince is when a server's start first extended the current wait, or zero.
	awaitsStartSince time.Time
	// lastLostNode had the last lost attempt. It must pass a health check before a retry.
	lastLostNode string
	// pausedAfter is after how many lost servers the request has last waited for suspectPause.
	pausedAfter int

	// target is where the latest attempt went.
	target target
	// visit is the latest attempt's visit to the local server, or nil if it went elsewhere.
	visit *serverside.Visit
	// servedBy is the target of the latest response.
	servedBy target
	// servedVisit is the visit of the latest response, or nil if that came from elsewhere.
	servedVisit  *serverside.Visit
	attemptBegan time.Time
	// failureNoted is set once the history has the failure of the latest attempt.
	failureNoted bool
	// firstAttempt is the memory for the first attempt. It saves an allocation.
	firstAttempt exchange.Attempt
	// prefetched is the response that a hedge has for the current one, or nil.
	prefetched *prefetched

	// parent is nil unless this call belongs to a hedge. It is then the client's call.
	parent *call
	// rival is the attempt that a hedge races.
	rival *exchange.Attempt
	// rivalNode is the node at which rival runs.
	rivalNode string

	// mu guards the fields below. The request's goroutine reads them without it.
	mu sync.Mutex
	// attempt is the latest attempt, or nil.
	attempt *exchange.Attempt
	// lastTry is set if the loss of that attempt's server would use up the retries.
	lastTry bool
	// stream is nil unless the response can outlive its attempt.
	stream *resumable
	// hedge races the latest attempt, or is nil.
	hedge *hedge
	// nextRace is the earliest time for another hedge.
	nextRace time.Time
	// escaped is set once the request has left a server without a race.
	escaped bool
}

// callOf returns the call of a request, or nil if this half does not serve it.
func callOf(request *exchange.Exchange) *call {
	owner, _ := request.Owner.(*call)
	return owner
}

// isHedge reports whether the call belongs to a hedge, and not to the client.
func (c *call) isHedge() bool { return c.parent != nil }

// needsNoLease reports whether a pool or a fallback target may serve the request.
func (c *call) needsNoLease() bool { return c.alternatives != nil }

// resuming reports whether the attempt that is being made continues a stream. It has that meaning
// only until the attempt's response is accepted.
func (c *call) resuming() bool { return c.stream != nil }

// beginAttempt starts the next attempt and returns its context. If the target is local, the server
// must admit the attempt. The caller ends the attempt even if that fails.
func (c *call) beginAttempt(ctx context.Context, dest target, method string) (context.Context, *protocol.Failure) {
	// A hedge that has won its race is already running, and is in the table.
	if adopted := c.prefetched; adopted != nil {
		c.setAttempt(adopted.attempt, dest)
		return adopted.ctx, nil
	}

	// Only a retry allocates its attempt.
	attempt := &c.firstAttempt
	if c.attempt != nil {
		attempt = new(exchange.Attempt)
	}
	attempt.Request = c.original().Exchange
	attempt.Server = attempts.Server{Group: c.Group, Node: dest.node}
	attempt.Epoch = dest.epoch
	attempt.Slot = c.NeedsSlot()
	attempt.Failover.Lost = dest.silent
	ctx = attempt.Start(ctx, dest.kind())
	c.visit = nil
	c.setAttempt(attempt, dest)

	// Add the attempt to the table, where events find it. Enter does that for a local server.
	var failure *protocol.Failure
	switch {
	case dest.isURL():
		// No event concerns the URL.
	case dest.local == nil:
		c.Config.Attempts.Add(attempt)
	case dest.balanced:
		placement := c.balancing.Placement
		c.visit, failure = dest.local.Enter(attempt, &placement, method)
	default:
		c.visit, failure = dest.local.Enter(attempt, nil, method)
	}
	return ctx, failure
}

// setAttempt makes an attempt the current one.
func (c *call) setAttempt(attempt *exchange.Attempt, dest target) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.attempt = attempt
	c.target = dest
	c.attemptBegan = time.Now()
	c.failureNoted = false

	// Outside a pool, a connection that is cut counts as a failed server.
	allowance := c.allowance()
	c.lastTry = allowance.LastTry() || (allowance.NeedsCrash() && !dest.balanced)
}

// commitResponse marks the request as answered by its current attempt. If an event has canceled the
// attempt, it returns the cause instead. stream is the one that the response starts or continues.
// If it is nil, no other attempt can follow.
func (c *call) commitResponse(stream *resumable) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.attempt.Cause(); err != nil {
		return err
	}
	c.Answered.Store(true)

	// Write the field only if it changes. When a stream is continued it does not, and the request's
	// goroutine may then be reading it without mu.
	if c.stream != stream {
		c.stream = stream
	}
	return nil
}

// End ends the current attempt, and returns its slot in the pool. It implements exchange.Owner.
func (c *call) End() {
	c.Spans.EndAttempt()
	c.visit.End()
	if c.attempt != nil {
		// newHedge holds mu while it reads the state of a request whose attempt is active.
		c.mu.Lock()
		c.attempt.End()
		c.mu.Unlock()
		c.Config.Attempts.Remove(c.attempt)
	}
	c.discardPrefetched()
	if c.balancing != nil {
		c.balancing.Release()
	}
}

// Cause returns the error with which an event canceled the latest attempt, or nil. It implements
// exchange.Owner.
func (c *call) Cause() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.attempt == nil {
		return nil
	}
	return c.attempt.Cause()
}

// Handle applies an event to one of the request's attempts, given what the request could do without
// that attempt. It implements exchange.Owner.
func (c *call) Handle(attempt *exchange.Attempt, event exchange.Event) attempts.Action {
	state := event.State(attempt)
	if event.Event == attempts.LeasePaused && c.needsNoLease() {
		state.Alternative = true // it need not wait for the lease to return
	}

	// A planned move also locks the stream, so that no output is delivered between the decision and
	// the move.
	var lockedStream *resumable
	if event.Planned() {
		var unlock func()
		lockedStream, unlock = c.lockWithStream()
		defer unlock()
	} else {
		c.mu.Lock()
		defer c.mu.Unlock()
	}

	// Add what the request could do if the attempt were canceled.
	current := attempt == c.attempt
	switch {
	case !attempt.Active():
		// Apply leaves it alone.
	case !current:
		// This is a hedge, which the request can do without.
		state.Recovery = attempts.Resend
		state.Second = true
		// It leaves a draining server as its stream would.
		if lockedStream != nil && event.CanContinue != nil && event.CanContinue(c.Exchange, lockedStream.model) {
			state.Recovery = attempts.Requeue
		}
	case lockedStream != nil:
		// This is a planned move of a stream.
		state.Recovery = lockedStream.plannedRecovery(event)
	default:
		state.Recovery = c.recovery()
		state.Racing = c.racing()
		// A silent target is probed before it gets the request, so leaving it need not cost a try.
		state.LastTry = c.lastTry && !c.target.silent
	}

	// A response that has begun and is no resumable stream cannot outlive its attempt.
	endsResponse := current && c.Answered.Load() && c.stream == nil
	action, canceled := event.Apply(attempt, state, endsResponse)
	if canceled && current && lockedStream != nil {
		lockedStream.active = false // no more of this server's output may reach the client
	}
	return action
}

// recovery returns what the request can do if it loses its server now. The caller holds mu.
func (c *call) recovery() attempts.Recovery {
	switch {
	case c.stream != nil && !c.stream.unprotected.Load():
		return attempts.Resume
	case c.Answered.Load() || !c.canSendElsewhere():
		return attempts.None
	case c.resendAllowed && c.Info.Streams:
		return attempts.Requeue // a stream that has not begun loses no work
	default:
		return attempts.Resend
	}
}

// canSendElsewhere reports whether the request could be sent to another server: its body is still
// there, and it does not depend on the state of its server.
func (c *call) canSendElsewhere() bool {
	if !c.Body.Replayable() {
		return false
	}
	return c.mayRunTwice() || (c.resendAllowed && !c.Info.Pinned)
}

// Attempted reports whether any server was tried. It implements exchange.Owner.
func (c *call) Attempted() bool { return c.attempt != nil }

// Record ends the last attempt, and counts and logs how the request ended. It implements
// exchange.Owner.
func (c *call) Record(outcome exchange.Outcome) {
	c.visit.Ending(outcome)
	c.End()
	c.servedVisit.Record(outcome)

	metrics := &c.gate.metrics
	group := c.Label()
	if c.Result.Held > 0 {
		metrics.hold.Add(c.Result.Held.Seconds(), group)
	}
	if c.Result.Queued > 0 {
		metrics.wait.Add(c.Result.Queued.Seconds(), group)
	}
	if outcome.Broken() && c.Result.NotResumed != "" {
		metrics.resumes.Add(1, group, resumeRefused)
	}
	c.reportComparison(outcome)
	c.logAttempts(outcome)
}

// Exhausted reports whether a request has failed with so many servers that it may be the cause.
func Exhausted(request *exchange.Exchange) bool {
	call := callOf(request)
	return call != nil && call.retriesExhausted()
}

// PrimaryLost reports whether the primary that got a request is no longer known to serve.
func PrimaryLost(request *exchange.Exchange) bool {
	call := callOf(request)
	primary := request.Config.Cluster.Primary(request.Group)
	if call == nil || call.target.epoch == 0 {
		return false // the request did not go to a primary
	}
	return call.visit.LeaseEnded() || primary.Node == "" || primary.Epoch != call.target.epoch
}
