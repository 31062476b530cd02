// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"errors"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// Forward returns a server's response to a client's request. out has no host yet.
func (g *Gate) Forward(request *exchange.Exchange, out *http.Request) (*http.Response, error) {
	call := &call{Exchange: request, gate: g, out: out}
	call.Owner = call
	g.classify(call, out)
	return g.reachServer(call, out)
}

// reachServer makes attempts until one gets a response or no more may follow.
func (g *Gate) reachServer(call *call, out *http.Request) (*http.Response, error) {
	ctx := out.Context()
	call.ReadSmallBody(out)
	everStarted := false
	for {
		// Choose a target, and make an attempt if there is one.
		dest, failure := g.nextTarget(call, out)
		began := time.Now()
		moved := false
		if failure == nil {
			var res *http.Response
			res, failure = g.try(call, dest, out)
			if failure == nil {
				call.budget.Served()
				return res, nil
			}
			if call.refusedAsFull(failure) {
				call.balanced.noteFull(dest.name(g.cfg.Node))
				continue
			}
			moved = errors.Is(call.Cause(), exchange.ErrMoved)
		}

		// Charge the failure to the request's budget. An attempt that did not start counts as hold
		// time, or attempts that fail slowly could alternate forever. A move is not a lost server.
		g.noteFailure(call, dest, failure.Reason, failure.Started && ctx.Err() == nil)
		if !failure.Started {
			call.budget.Hold(min(time.Since(began), upstream.DialTimeout))
		}
		serverLost := failure.Started && !moved && !dest.isURL() && ctx.Err() == nil
		mayRetry := !failure.Final
		if mayRetry && serverLost {
			mayRetry = g.recordLoss(call, failure.Cause, noNewOutput)
		}

		// The client must also hear that an earlier attempt may have run.
		everStarted = everStarted || failure.Started
		failure.Started = everStarted

		// End the request if no attempt may follow.
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case call.Slow.Load():
			return nil, exchange.ErrSlow
		case !mayRetry:
			return nil, call.giveUp(failure)
		case !call.Body.Replayable():
			failure.Reason += "; " + buffer.ErrNotKept.Error()
			return nil, failure
		}

		// Wait for the next attempt. Read the body first, so that net/http notices if the client
		// leaves. A client that expects 100 Continue sends its body only when a server wants it.
		call.Result.Retries++
		if !call.Upload.Expects && call.stream == nil {
			call.Body.ReadAhead(out.ContentLength)
		}
		if err := g.hold(ctx, call, dest, failure); err != nil {
			return nil, err
		}
	}
}

// giveUp returns the failure with which a request ends. For a stream that has used up its retries,
// it adds that to the reason.
func (c *call) giveUp(failure *protocol.Failure) *protocol.Failure {
	if c.stream != nil && c.exhausted() {
		c.Result.GaveUp = true
		failure.Reason = reasonTooManyLosses + failure.Reason
	}
	return failure
}
