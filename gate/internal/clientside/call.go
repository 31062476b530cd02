// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/serverside"
)

// call is a client's request, with what its attempts need to remember. It implements
// exchange.Owner.
type call struct {
	*exchange.Exchange
	gate *Gate
	// out is the request that each attempt starts from.
	out *http.Request
	// resends is set if the route and the endpoint allow sending the request again.
	resends bool
	// parsed returns the parsed request, which its stream needs. It may be nil.
	parsed func() *dialect.Request
	// fallback is nil unless a server without the lease may serve the request.
	fallback *fallbackState
	// balanced is nil unless a pool serves the request. fallback is then set too.
	balanced *balanceState

	// budget decides whether the request may run again. A second attempt uses its parent's.
	budget attempts.Budget
	// history has the failed attempts, for the log. A second attempt uses its parent's.
	history history
	// pause is the latest pause before a retry at the same target. hold doubles it.
	pause    time.Duration
	refusals refusals
	// faultyNode had the last lost attempt. It must pass a health check before a retry.
	faultyNode string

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
	// place is the attempt's place in its pool.
	place place
	// firstAttempt is the memory for the first attempt. It saves an allocation.
	firstAttempt exchange.Attempt
	// prefetched is the response that a second attempt has for the current one, or nil.
	prefetched *prefetched

	// parent is nil unless this call belongs to a second attempt. It is then the client's call.
	parent *call
	// rival is the attempt that a second attempt races.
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
	// second races the latest attempt, or is nil.
	second *secondAttempt
	// nextRace is the earliest time for another second attempt.
	nextRace time.Time
}

// callOf returns the call of a request, or nil if this half does not serve it.
func callOf(request *exchange.Exchange) *call {
	owner, _ := request.Owner.(*call)
	return owner
}

// beginAttempt starts the next attempt and returns its context. If the target is local, the server
// must admit the attempt. The caller ends the attempt even if that fails.
func (c *call) beginAttempt(ctx context.Context, dest target, method string) (context.Context, *protocol.Failure) {
	// A second attempt that has won its race is already running, and is in the table.
	if adopted := c.prefetched; adopted != nil {
		c.setAttempt(adopted.attempt, dest)
		return adopted.ctx, nil
	}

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
		placement := c.balanced.Placement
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
	c.lastTry = c.allowance().LastTry(c.balanced != nil)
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

	// A continuation must not write the field, because the request's goroutine may be reading it.
	if c.stream != stream {
		c.stream = stream
	}
	return nil
}

// End ends the current attempt, and returns its place in the pool. It implements exchange.Owner.
func (c *call) End() {
	c.Spans.EndAttempt()
	c.visit.End()
	if c.attempt != nil {
		// newSecondAttempt holds mu while it reads the state of a request whose attempt is active.
		c.mu.Lock()
		c.attempt.End()
		c.mu.Unlock()
		c.Config.Attempts.Remove(c.attempt)
	}
	c.discardPrefetched()
	if taken := c.place; taken.pool != nil {
		c.place = place{}
		taken.pool.release(taken.node, taken.responded)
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
	if event.Event == attempts.LeasePaused && c.fallback != nil {
		state.Alternative = true // the request needs no lease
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
		// This is a second attempt, which the request can do without.
		state.Recovery = attempts.Resend
		state.Spare = true
	case lockedStream != nil:
		if event.CanContinue != nil && event.CanContinue(c.Exchange, lockedStream.model) {
			event.Successors = []string{lockedStream.model}
		}
		state.Recovery = lockedStream.plannedRecovery(event.Successors)
	default:
		state.Recovery = c.recovery()
		state.Racing = c.racing()
		// A silent target is probed before it gets the request, so even the last try may leave it.
		state.LastTry = c.lastTry && !c.target.silent
	}

	endsResponse := current && c.Answered.Load() && c.stream == nil
	action, canceled := event.Apply(attempt, state, endsResponse)
	if canceled && current && lockedStream != nil {
		lockedStream.active = false
	}
	return action
}

// recovery returns what the request can do if it loses its server now. The caller holds mu.
func (c *call) recovery() attempts.Recovery {
	switch {
	case c.stream != nil && !c.stream.unprotected.Load():
		return attempts.Resume
	case c.Answered.Load() || !c.resendable():
		return attempts.None
	case c.resends && c.Info.Streams:
		return attempts.Requeue
	default:
		return attempts.Resend
	}
}

// resendable reports whether the request could go to another server.
func (c *call) resendable() bool {
	if !c.Body.Replayable() {
		return false
	}
	return c.Idempotent || (c.resends && !c.Info.Pinned)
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
		metrics.hold.WithLabelValues(group).Observe(c.Result.Held.Seconds())
	}
	if c.Result.Queued > 0 {
		metrics.wait.WithLabelValues(group).Observe(c.Result.Queued.Seconds())
	}
	if outcome.Broken() && c.Result.NotResumed != "" {
		metrics.resumes.WithLabelValues(group, resumeRefused).Inc()
	}
	c.logAttempts(outcome)
}

// Exhausted reports whether a request has failed with so many servers that it may be the cause.
func Exhausted(request *exchange.Exchange) bool {
	call := callOf(request)
	return call != nil && call.exhausted()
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
