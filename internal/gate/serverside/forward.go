// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// call is a request for which another gate has chosen the local server. It has one attempt.
type call struct {
	*exchange.Exchange
	attempt exchange.Attempt
	// visit is nil if the server was not offered the request.
	visit *Visit
	// mu orders events and the start of the response, so that an event sees whether Answered is
	// set.
	mu sync.Mutex
}

// Forward serves another gate's request. That gate decides what follows a failure.
func (g *Gate) Forward(request *exchange.Exchange, out *http.Request) (*http.Response, error) {
	c := &call{Exchange: request}
	request.Owner = c

	// Read all of a balanced request before the server may refuse it as full. To the sender, a
	// refusal during the upload can look like a lost connection. A body that is too large for
	// memory is not asked for until the server has admitted it.
	mayFit := !request.Upload.Expects && request.Length <= g.cfg.Limits.KeptBody
	if request.From.Placement != nil && mayFit && !request.MayAwaitResponse() {
		request.Body.ReadAll()
	}

	res, failure := g.runAttempt(c, out)
	switch {
	case failure == nil:
		return res, nil
	case out.Context().Err() != nil:
		return nil, out.Context().Err()
	case request.Slow.Load():
		return nil, exchange.ErrSlow
	}
	return nil, failure
}

// runAttempt admits and sends a call's only attempt.
func (g *Gate) runAttempt(c *call, out *http.Request) (*http.Response, *protocol.Failure) {
	server := g.servers[c.Group]
	kind, failure := g.kindFor(c.Exchange, server)
	if failure != nil {
		return nil, failure
	}

	// Start the attempt, and admit it.
	attempt := &c.attempt
	attempt.Request = c.Exchange
	attempt.Server = server.key()
	attempt.Slot = c.NeedsSlot()
	if kind == attempts.Leased {
		attempt.Epoch = c.From.Epoch
	}
	ctx := attempt.Start(out.Context(), kind)
	c.visit, failure = server.Enter(attempt, c.From.Placement, out.Method)
	if failure != nil {
		c.End()
		return nil, failure
	}

	// Send it, and wait for the response to begin.
	res, failure := c.send(ctx, out)
	if failure != nil {
		explained, byServer := c.Explain(ctx, failure)
		c.visit.Failed(explained, byServer)
		c.End()
		return nil, explained
	}
	c.visit.Accept(ctx, res)
	return res, nil
}

// kindFor returns the kind of attempt that a request's sender asks for: balanced if it has sent a
// placement, leased if it has sent an epoch, and otherwise unleased. It also returns a failure if
// the local server cannot serve that. server may be nil.
func (g *Gate) kindFor(request *exchange.Exchange, server *Server) (attempts.Kind, *protocol.Failure) {
	sender := &request.From
	if server != nil && sender.Placement != nil {
		return attempts.Balanced, nil
	}

	if sender.Epoch == 0 {
		ready := server.AcceptsUnleased(sender.AsFallback)
		return attempts.Unleased, protocol.UnavailableIf(!ready, "the model server of node "+g.cfg.Node+" is not ready")
	}

	epoch, ok := server.Epoch(g.cfg.Cluster.Primary(request.Group))
	holdsEpoch := ok && epoch == sender.Epoch
	failure := protocol.UnavailableIf(!holdsEpoch, "node "+g.cfg.Node+" does not hold the epoch of the request")
	return attempts.Leased, failure
}

// send sends the admitted attempt, and returns the response once its headers have arrived.
func (c *call) send(ctx context.Context, out *http.Request) (*http.Response, *protocol.Failure) {
	const withBody = true
	attempt := &c.attempt
	req, failure := c.NewRequest(ctx, out, attempt.Epoch, withBody)
	if failure != nil {
		return nil, failure
	}
	c.visit.Address(req)
	c.Spans.BeginAttempt(c.Config.Node, attempt.Epoch, req)

	attempt.BeginWait(time.Now())
	defer attempt.EndWait()
	if failure := c.CheckServerKey(req, c.visit.server.gate.Channel); failure != nil {
		return nil, failure
	}
	send := c.visit.Send
	if c.wantsExamination(req) {
		send = c.visit.examine
	}
	res, failure := send(req)
	if failure != nil {
		return nil, failure
	}

	// The response is used only if its lease still holds, and no event has canceled the attempt.
	if failure := c.visit.CheckLease(ctx); failure != nil {
		_ = res.Body.Close()
		return nil, failure
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if attempt.Cause() != nil {
		failure = upstream.Failure(attempt.Cause())
		_ = res.Body.Close()
		return nil, failure
	}
	c.Answered.Store(true)
	return res, nil
}

// Handle implements exchange.Owner. The only recovery that this half knows of is that the sender
// repeats a request whose response has not begun.
func (c *call) Handle(attempt *exchange.Attempt, event exchange.Event) attempts.Action {
	state := event.State(attempt)

	c.mu.Lock()
	defer c.mu.Unlock()
	state.Recovery = attempts.None
	if c.From.Resends && !c.Answered.Load() {
		state.Recovery = attempts.Resend
	}
	endsResponse := c.Answered.Load()
	action, _ := event.Apply(attempt, state, endsResponse)
	return action
}

// Cause implements exchange.Owner.
func (c *call) Cause() error { return c.attempt.Cause() }

// Attempted implements exchange.Owner.
func (c *call) Attempted() bool { return c.visit != nil }

// Record implements exchange.Owner.
func (c *call) Record(outcome exchange.Outcome) {
	c.visit.Ending(outcome)
	c.End()
	c.visit.Record(outcome)
}

// End implements exchange.Owner.
func (c *call) End() {
	c.Spans.EndAttempt()
	if c.visit != nil {
		c.visit.End()
		c.attempt.End()
		c.Config.Attempts.Remove(&c.attempt)
	}
}
