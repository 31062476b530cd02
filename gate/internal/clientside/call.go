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

// call is a client's request, with what its attempts need to remember.
type call struct {
	*exchange.Exchange
	g *Gate
	// out is the request that each attempt starts from.
	out *http.Request
	// resends is set if the route and the endpoint allow sending the request again.
	resends bool
	// parsed returns the request for its stream. It may be nil.
	parsed func() *dialect.Request
	// fallback is set if a server without the lease may serve the request, and balanced if a pool
	// does.
	fallback *fallbackState
	balanced *balanceState

	// A second attempt uses the budget and the history of its original.
	budget   attempts.Budget
	history  history
	pause    time.Duration
	refusals refusals
	// faultyNode had the last lost attempt. It must pass a health check before a retry.
	faultyNode string

	// at is the target of the latest attempt, and by that of the latest response. visit and served
	// are their local visits, or nil.
	at, by       target
	visit        *serverside.Visit
	served       *serverside.Visit
	attemptBegan time.Time
	// noted is set once the history has the attempt's failure.
	noted bool
	// place is the attempt's slot in its pool. firstAttempt saves an allocation.
	place        place
	firstAttempt exchange.Attempt
	// prefetched is the response that a second attempt has for the current one, or nil.
	prefetched *prefetched
	// In a second attempt, parent is the client's call, and races is the first attempt, at
	// racesNode.
	parent    *call
	races     *exchange.Attempt
	racesNode string

	// mu guards the fields below. The request's goroutine reads them without it.
	mu sync.Mutex
	// attempt is the latest one, or nil. lastTry is set if the loss of its server would use up the
	// retries.
	attempt *exchange.Attempt
	lastTry bool
	// stream is set if the response can outlive its attempt.
	stream   *resumable
	second   *secondAttempt
	nextRace time.Time
}

// callOf returns nil unless this half serves the request.
func callOf(x *exchange.Exchange) *call {
	c, _ := x.Owner.(*call)
	return c
}

// begin starts the next attempt, and admits it if the target is local. The caller ends it if that
// fails.
func (x *call) begin(ctx context.Context, t target, method string) (_ context.Context, f *protocol.Failure) {
	a := &x.firstAttempt
	adopted := x.prefetched
	if adopted != nil {
		a = adopted.attempt
		ctx = adopted.ctx
	} else {
		if x.attempt != nil {
			a = new(exchange.Attempt)
		}
		a.Request = x.original().Exchange
		a.Server = attempts.Server{Group: x.Group, Node: t.node}
		a.Epoch = t.epoch
		a.Slot = x.NeedsSlot()
		a.Failover.Lost = t.silent
		ctx = a.Start(ctx, t.kind())
		x.visit = nil
	}
	x.mu.Lock()
	x.attempt = a
	x.at = t
	x.attemptBegan = time.Now()
	x.noted = false
	x.lastTry = x.allowance().LastTry(x.balanced != nil)
	x.mu.Unlock()
	switch {
	case adopted != nil, t.fallback == exchange.FallbackURL: // no event concerns the URL
	case t.local == nil:
		x.Config.Attempts.Add(a)
	case t.balanced:
		x.visit, f = t.local.Enter(a, new(x.balanced.Placement), method)
	default:
		x.visit, f = t.local.Enter(a, nil, method)
	}
	return ctx, f
}

// take accepts the response of the current attempt, unless that was canceled. s is the stream that
// the response starts or continues. If it is nil, no other attempt can follow.
func (x *call) take(s *resumable) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	err := x.attempt.Cause()
	if err == nil {
		x.Answered.Store(true)
	}
	if err == nil && x.stream != s { // a continuation writes nothing: the request's goroutine may be reading the field
		x.stream = s
	}
	return err
}

// End implements exchange.Owner.
func (x *call) End() {
	x.Spans.EndAttempt()
	x.visit.End()
	if x.attempt != nil {
		x.mu.Lock() // newSecondAttempt reads the request's state while its attempt is active
		x.attempt.End()
		x.mu.Unlock()
		x.Config.Attempts.Remove(x.attempt)
	}
	x.discardPrefetched()
	if p := x.place; p.pool != nil {
		x.place = place{}
		p.pool.release(p.node, p.responded)
	}
}

// Cause implements exchange.Owner.
func (x *call) Cause() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.attempt == nil {
		return nil
	}
	return x.attempt.Cause()
}

// Handle implements exchange.Owner.
func (x *call) Handle(a *exchange.Attempt, e exchange.Event) attempts.Action {
	state := e.State(a)
	state.Alternative = state.Alternative || e.Event == attempts.LeasePaused && x.fallback != nil
	var planned *resumable
	if e.Planned() { // no more output may be delivered between the decision and the move
		var unlock func()
		planned, unlock = x.lockWithStream()
		defer unlock()
	} else {
		x.mu.Lock()
		defer x.mu.Unlock()
	}
	current := a == x.attempt
	switch {
	case !a.Active():
	case !current: // a second attempt, which the request can do without
		state.Recovery = attempts.Resend
		state.Spare = true
	case planned != nil:
		if e.CanContinue != nil && e.CanContinue(x.Exchange, planned.model) {
			e.Successors = []string{planned.model}
		}
		state.Recovery = planned.plannedRecovery(e.Successors)
	default:
		state.Recovery, state.Racing = x.recovery(), x.racing()
		state.LastTry = x.lastTry && !x.at.silent // a silent target is probed before it gets anything
	}
	action, canceled := e.Apply(a, state, current && x.Answered.Load() && x.stream == nil)
	if canceled && current && planned != nil {
		planned.active = false
	}
	return action
}

// recovery is what the request can do if it loses its server now. It needs mu.
func (x *call) recovery() attempts.Recovery {
	switch {
	case x.stream != nil && !x.stream.exposed.Load():
		return attempts.Resume
	case x.Answered.Load(), !x.resendable():
		return attempts.None
	case x.resends && x.Info.Streams:
		return attempts.Requeue
	}
	return attempts.Resend
}

// resendable reports whether the request could go to another server.
func (x *call) resendable() bool {
	return x.Body.Replayable() && (x.Idempotent || x.resends && !x.Info.Pinned)
}

// Attempted implements exchange.Owner.
func (x *call) Attempted() bool { return x.attempt != nil }

// Record implements exchange.Owner.
func (x *call) Record(o exchange.Outcome) {
	x.visit.Ending(o)
	x.End()
	x.served.Record(o)
	m := &x.g.metrics
	r := &x.Result
	group := x.Label()
	if r.Held > 0 {
		m.hold.WithLabelValues(group).Observe(r.Held.Seconds())
	}
	if r.Queued > 0 {
		m.wait.WithLabelValues(group).Observe(r.Queued.Seconds())
	}
	if o.Broken() && r.NotResumed != "" {
		m.resumes.WithLabelValues(group, resumeRefused).Inc()
	}
	x.logAttempts(o)
}

// Exhausted reports whether a request has failed with so many servers that it may be the cause.
func Exhausted(x *exchange.Exchange) bool { return callOf(x) != nil && callOf(x).exhausted() }

// PrimaryLost reports whether the primary that got a request is no longer known to serve.
func PrimaryLost(request *exchange.Exchange) bool {
	x := callOf(request)
	p := request.Config.Cluster.Primary(request.Group)
	return x != nil && x.at.epoch != 0 && (x.visit.LeaseEnded() || p.Node == "" || p.Epoch != x.at.epoch)
}
