// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"errors"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Forward returns a server's response to a client's request. out has no host yet.
func (g *Gate) Forward(request *exchange.Exchange, out *http.Request) (*http.Response, error) {
	call := &call{Exchange: request, gate: g, out: out}
	call.Owner = call
	g.classify(call, out)
	return g.reachServer(call, out)
}

// reachServer makes attempts until one gets a response or no more may follow. It serves both a new
// request and the continuation of a stream.
func (g *Gate) reachServer(call *call, out *http.Request) (*http.Response, error) {
	ctx := out.Context()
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
				call.awaitsStartSince = time.Time{}
				return res, nil
			}
			if call.refusedAsFull(failure) {
				// This costs no retry and needs no pause: try the next server, or the queue.
				call.balancing.NoteFull(dest.name(g.cfg.Node))
				continue
			}
			moved = errors.Is(call.Cause(), exchange.ErrMoved)
		}

		g.noteFailure(call, dest, failure.Reason, failure.Started && ctx.Err() == nil)

		// An attempt that no server has started uses no retry. Its duration counts as hold time
		// instead, or a request could alternate forever between targets that fail slowly.
		if !failure.Started {
			call.budget.Hold(min(time.Since(began), upstream.DialTimeout))
		}

		// A started attempt uses a retry, unless it was moved on purpose, went to the URL, or was
		// ended by its client.
		serverLost := failure.Started && !moved && !dest.isURL() && ctx.Err() == nil
		mayRetry := !failure.Final
		switch {
		case !mayRetry || !serverLost:
		case failure.Kind == protocol.KindYielded: // a spare has given up its GPUs, which is no crash
			call.budget.Lose(false)
			mayRetry = call.allowance().MayRun()
		default:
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
		if !call.Upload.Expects && !call.resuming() && !call.MayAwaitResponse() {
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
	if c.stream != nil && c.retriesExhausted() {
		c.Result.GaveUp = true
		failure.Reason = reasonTooManyLosses + failure.Reason
	}
	return failure
}
