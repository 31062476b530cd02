// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/suspects"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// Forward returns a server's response to a client's request. out has no host yet.
func (g *Gate) Forward(request *exchange.Exchange, out *http.Request) (*http.Response, error) {
	x := &call{Exchange: request, g: g, out: out}
	x.Owner = x
	g.classify(x, out)
	return g.reach(x, out)
}

// reach makes attempts until one gets a response or no more may follow.
func (g *Gate) reach(x *call, out *http.Request) (*http.Response, error) {
	x.ReadSmallBody(out)
	started := false
	for {
		t, f := g.next(x, out)
		moved := false
		began := time.Now()
		if f == nil {
			var res *http.Response
			if res, f = g.try(x, t, out); f == nil {
				x.budget.Served()
				return res, nil
			}
			if x.overflows(t.name(g.cfg.Node), f) {
				continue
			}
			moved = errors.Is(x.Cause(), exchange.ErrMoved) // no server has failed
		}
		g.noteFailure(x, t, f.Reason, f.Started && out.Context().Err() == nil)
		if !f.Started { // attempts that fail slowly could alternate forever
			x.budget.Hold(min(time.Since(began), upstream.DialTimeout))
		}
		lost := f.Started && !moved && t.fallback != exchange.FallbackURL && out.Context().Err() == nil
		last := f.Final || lost && !g.recordLoss(x, f.Cause, false)
		started = started || f.Started
		f.Started = started // the client must also hear of an earlier attempt
		switch {
		case out.Context().Err() != nil:
			return nil, out.Context().Err()
		case x.Slow.Load():
			return nil, exchange.ErrSlow
		case last:
			return nil, x.giveUp(f)
		case !x.Body.Replayable():
			f.Reason += "; " + buffer.ErrNotKept.Error()
			return nil, f
		}
		x.Result.Retries++
		if !x.Upload.Expects && x.stream == nil { // that body comes only when it is wanted
			x.Body.ReadAhead(out.ContentLength)
		}
		if err := g.hold(out.Context(), x, t, f); err != nil {
			return nil, err
		}
	}
}

// giveUp returns the failure with which a request ends.
func (x *call) giveUp(f *protocol.Failure) *protocol.Failure {
	if x.stream != nil && x.exhausted() {
		x.Result.GaveUp = true
		f.Reason = reasonTooManyLosses + f.Reason
	}
	return f
}

// try makes one attempt.
func (g *Gate) try(x *call, t target, out *http.Request) (*http.Response, *protocol.Failure) {
	ctx, f := x.begin(out.Context(), t, out.Method)
	if f == nil {
		var res *http.Response
		if res, f = g.forward(ctx, x, t, out); f == nil {
			return res, nil
		}
		if t.fallback != "" {
			g.metrics.fallbacks.WithLabelValues(x.Label(), t.fallback, "failed").Inc()
		}
		var byServer bool
		f, byServer = x.Explain(ctx, f)
		x.visit.Failed(f, byServer)
	}
	x.End()
	return nil, f
}

// forward sends the request of an attempt to its target.
func (g *Gate) forward(ctx context.Context, x *call, t target, out *http.Request) (*http.Response, *protocol.Failure) {
	if t.fallback == exchange.FallbackURL {
		// The URL gets no trace headers.
		x.Spans.BeginAttempt(t.name(g.cfg.Node), 0, &http.Request{Method: out.Method, Header: http.Header{}})
		if g.cfg.IsApp {
			return g.relayFallback(ctx, x, t, out)
		}
		return g.sendToURL(ctx, x, t, out)
	}
	req, f := g.request(ctx, x, t, out)
	if f != nil {
		return nil, f
	}
	x.Spans.BeginAttempt(t.name(g.cfg.Node), t.epoch, req)
	defer x.attempt.EndWait()
	res, f := g.send(x, t, req)
	if f != nil {
		return nil, f
	}
	if x.parent != nil {
		return res, x.prefetch(req, res)
	}
	var stream *resumable
	if f = g.screenResponse(x, t, res); f == nil {
		f = x.visit.CheckLease(ctx)
	}
	if f == nil {
		stream, f = g.streamOf(x, t, res)
	}
	if f != nil {
		_ = res.Body.Close()
		return nil, f
	}
	return res, g.accept(ctx, x, t, res, stream)
}

// request returns the request of an attempt at a server.
func (g *Gate) request(ctx context.Context, x *call, t target, out *http.Request) (*http.Request, *protocol.Failure) {
	req, f := x.NewRequest(ctx, out, t.epoch, x.stream == nil) // a stream supplies its own body, see beforeSend
	if f != nil {
		return nil, f
	}
	if t.local != nil {
		x.visit.Address(req)
		return req, nil
	}
	peer, ok := g.cfg.Cluster.Peer(t.node)
	if !ok {
		return nil, protocol.UnavailableIf(
			true,
			"the gate of node "+t.node+" is not known: start it with --gate-listen",
		)
	}
	req.URL.Host = upstream.PoolName(peer, t.node)
	set := func(yes bool, name, value string) {
		if yes {
			req.Header.Set(name, value)
		}
	}
	req.Header.Set(protocol.HeaderPass, peer.Pass)
	if t.balanced {
		req.Header.Set(protocol.HeaderBalance, x.balanced.Encode(g.cfg.Node))
	}
	set(t.fallback != "", protocol.HeaderFallback, t.fallback)
	set(x.MayDetach, protocol.HeaderDetach, "1")
	set(!x.MayDetach && x.resends && x.Info.Generates, protocol.HeaderOrigin, g.cfg.Node)
	set((x.resends || t.balanced) && (x.lastTry || !x.resendable()), protocol.HeaderLastTry, "1")
	set(x.Warm, protocol.HeaderWarm, "1")
	set(x.RewriteHost, protocol.HeaderRewriteHost, "1")
	// A body that cannot be kept waits until the other gate takes the request.
	set(out.ContentLength > g.cfg.Limits.KeptBody || out.ContentLength < 0 && !x.GRPC, "Expect", "100-continue")
	return req, nil
}

// send returns the response of a model server. Another gate's report of a failure becomes the
// failure.
func (g *Gate) send(x *call, t target, req *http.Request) (*http.Response, *protocol.Failure) {
	if t.local == nil {
		if err := g.checkPeer(req.Context(), x.attempt, t); err != nil {
			return nil, upstream.Failure(err)
		}
	}
	x.attempt.BeginWait(time.Now())
	if f := g.beforeSend(x, t, req); f != nil {
		return nil, f
	}
	if res := x.takePrefetched(req); res != nil {
		return res, nil
	}
	g.parseAhead(x)
	if t.local != nil {
		return x.visit.Send(req)
	}
	if g.cfg.IsApp {
		req.Header.Set(protocol.HeaderPrefilled, strconv.Itoa(x.stream.prefilled()))
	}
	res, err := g.cfg.Peers.For(x.GRPC).RoundTrip(req)
	if err != nil {
		return nil, upstream.Failure(err)
	}
	if res.Header.Get(protocol.HeaderOutcome) == "" {
		return res, exchange.CheckStatus(req, res)
	}
	_ = res.Body.Close() // there is none
	f := protocol.ReadFailure(res.Header)
	if record, ok := strings.CutPrefix(f.Refusal, protocol.RefusedSuspect); ok {
		g.cfg.Suspects.Put(suspects.Decode(record, time.Now()), time.Now())
	} else if g.cfg.IsApp && strings.Contains(f.Reason, protocol.ReasonUnknownGate) {
		f.Reason = "node " + t.node +
			" runs hastate 0.3.0 or older, which does not support application gates: upgrade it"
	}
	// It may be another node's gate, and release 0.1.0 keeps the connection open.
	if f.Refusal == protocol.RefusedPass && !res.Close {
		g.cfg.Peers.Close()
	}
	return nil, f
}

// accept makes a response the client's, unless its attempt was canceled. No other attempt follows,
// unless stream is set.
func (g *Gate) accept(ctx context.Context, x *call, t target, res *http.Response, stream *resumable) *protocol.Failure {
	if err := x.take(stream); err != nil {
		_ = res.Body.Close()
		return upstream.Failure(err)
	}
	x.by = t
	x.served = x.visit
	x.Result.RefusedByMember = t.local == nil && res.Header.Get(protocol.HeaderRefusal) == protocol.RefusedClient
	if load := res.Header.Get(protocol.HeaderLoad); t.local != nil {
		x.visit.Accept(ctx, res)
	} else {
		x.Accept(ctx, x.attempt, t.name(g.cfg.Node), res)
		if t.balanced && x.balanced.WantsLoad {
			g.noteLoad(t.node, x.Group, load)
		}
	}
	x.Result.Fallback = t.fallback
	if t.fallback != "" {
		res.Header.Set(protocol.HeaderFallback, t.fallback)
		g.metrics.fallbacks.WithLabelValues(x.Label(), t.fallback, "served").Inc()
	} else if t.balanced {
		x.balanced.full = nil
		x.balanced.Waited = false
		x.place.responded = true
		if x.NeedsSlot() {
			g.metrics.balanced.WithLabelValues(x.Group, x.Result.Node, x.balanced.choice).Inc()
		}
	}
	return nil
}

// noteLoad takes a server's load from protocol.HeaderLoad.
func (g *Gate) noteLoad(node, group, load string) {
	var running, own int
	if _, err := fmt.Sscan(load, &running, &own); err == nil {
		g.gates.SetLoad(node, group, running, own)
	}
}

// sideChannel returns a channel to the server of an attempt at t, for the gate's own requests.
func (g *Gate) sideChannel(t target, attempt *http.Request) upstream.Channel {
	c := g.server.Channel(attempt)
	if t.local == nil {
		c.Through = g.cfg.Peers.HTTP1
	}
	return c
}
