// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// call is a request for which another gate has chosen the local server. It has one attempt.
type call struct {
	*exchange.Exchange
	attempt exchange.Attempt
	// visit is nil if the server was not offered the request.
	visit *Visit
	// mu orders events and the start of the response.
	mu sync.Mutex
}

// Forward serves another gate's request. That gate decides what follows a failure.
func (g *Gate) Forward(x *exchange.Exchange, out *http.Request) (*http.Response, error) {
	c := &call{Exchange: x}
	x.Owner = c
	if x.From.Placement != nil {
		x.Body.ReadAll() // a refusal during the upload would look like a lost connection
	}
	x.ReadSmallBody(out)
	res, f := g.forward(c, out)
	switch {
	case f == nil:
		return res, nil
	case out.Context().Err() != nil:
		return nil, out.Context().Err()
	case x.Slow.Load():
		return nil, exchange.ErrSlow
	}
	return nil, f
}

func (g *Gate) forward(c *call, out *http.Request) (*http.Response, *protocol.Failure) {
	b := g.servers[c.Group]
	a := &c.attempt
	kind, f := g.kindFor(c.Exchange, b)
	if f != nil {
		return nil, f
	}
	a.Request = c.Exchange
	a.Server = b.key()
	a.Slot = c.NeedsSlot()
	if kind == attempts.Leased {
		a.Epoch = c.From.Epoch
	}
	ctx := a.Start(out.Context(), kind)
	c.visit, f = b.Enter(a, c.From.Placement, out.Method)
	if f != nil {
		c.End()
		return nil, f
	}
	res, f := c.send(ctx, out)
	if f != nil {
		f, byServer := c.Explain(ctx, f)
		c.visit.Failed(f, byServer)
		c.End()
		return nil, f
	}
	c.visit.Accept(ctx, res)
	return res, nil
}

// kindFor checks that the local server, which may be nil, can serve a request as its sender
// expects.
func (g *Gate) kindFor(x *exchange.Exchange, b *Server) (attempts.Kind, *protocol.Failure) {
	if b != nil && x.From.Placement != nil {
		return attempts.Balanced, nil
	}
	if x.From.Epoch == 0 {
		ready := b != nil && !x.From.AsFallback && b.Ready() || x.From.AsFallback && b.AcceptsFallback()
		return attempts.Unleased, protocol.UnavailableIf(!ready, "the model server of node "+g.cfg.Node+" is not ready")
	}
	epoch, ok := b.Epoch(g.cfg.Cluster.Primary(x.Group))
	return attempts.Leased, protocol.UnavailableIf(
		!ok || epoch != x.From.Epoch,
		"node "+g.cfg.Node+" does not hold the epoch of the request",
	)
}

func (c *call) send(ctx context.Context, out *http.Request) (*http.Response, *protocol.Failure) {
	a := &c.attempt
	req, f := c.NewRequest(ctx, out, a.Epoch, true)
	if f != nil {
		return nil, f
	}
	c.visit.Address(req)
	c.Spans.BeginAttempt(c.Config.Node, a.Epoch, req)
	a.BeginWait(time.Now())
	defer a.EndWait()
	if f := c.CheckServerKey(req, c.visit.b.g.Channel); f != nil {
		return nil, f
	}
	res, f := c.visit.Send(req)
	if f != nil {
		return nil, f
	}
	if f = c.visit.CheckLease(ctx); f == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		if a.Cause() == nil {
			c.Answered.Store(true)
			return res, nil
		}
		f = upstream.Failure(a.Cause())
	}
	_ = res.Body.Close()
	return nil, f
}

// Handle implements exchange.Owner.
func (c *call) Handle(a *exchange.Attempt, e exchange.Event) attempts.Action {
	state := e.State(a)
	c.mu.Lock()
	defer c.mu.Unlock()
	state.Recovery = attempts.None
	if c.From.Resends && !c.Answered.Load() {
		state.Recovery = attempts.Resend
	}
	action, _ := e.Apply(a, state, c.Answered.Load())
	return action
}

// Cause implements exchange.Owner.
func (c *call) Cause() error { return c.attempt.Cause() }

// Attempted implements exchange.Owner.
func (c *call) Attempted() bool { return c.visit != nil }

// Record implements exchange.Owner.
func (c *call) Record(o exchange.Outcome) {
	c.visit.Ending(o)
	c.End()
	c.visit.Record(o)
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
