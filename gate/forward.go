// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// RoundTrip brings one request to the primary and returns its answer. It is what the reverse
// proxy sends its requests with.
func (g *Gate) RoundTrip(out *http.Request) (*http.Response, error) {
	x := exchangeOf(out.Context())
	if format, ok := listFormats[out.URL.Path]; ok && x.byModel != nil && out.Method == http.MethodGet {
		return g.listModels(x, out, format), nil
	} else if x.alias != "" && out.Method == http.MethodGet && strings.HasPrefix(x.ServerPath, modelPath) {
		return g.describeAlias(x, out), nil
	}
	if out.Body != nil && x.body == nil {
		x.body = &body{src: out.Body, length: x.length, limit: g.cfg.Limits.KeptBody, total: g.keptBytesFor(x), budget: &g.kept}
		if x.length <= smallBody {
			x.body.floor = smallBody
		}
	}
	g.classify(x, out)
	res, err := g.reach(x, out)
	if err == nil {
		g.streamEvents(x, res)
		x.readUsage(res)
		x.restoreAlias(res)
	}
	return res, err
}

// reach makes attempts until one is answered or no more may follow.
func (g *Gate) reach(x *exchange, out *http.Request) (*http.Response, error) {
	if !x.expects && out.ContentLength <= smallBody {
		x.body.ahead(out.ContentLength) // it is sent as a whole: until it is here no switchover has to wait for its client
	}
	x.out = out
	for started := false; ; {
		t, f := g.next(x, out)
		moved, began := false, time.Now()
		if f == nil {
			var res *http.Response
			if res, f = g.try(x, t, out); f == nil {
				x.budget.Served()
				return res, nil
			} else if x.overflows(t.name(g.cfg.Node), f) {
				continue
			}
			moved = errors.Is(x.why(), errMoved) // no server has failed
		}
		if g.noteFailure(x, t, f.reason, f.started && out.Context().Err() == nil); !f.started { // attempts that fail slowly could alternate forever
			x.budget.Hold(min(time.Since(began), dialTimeout))
		}
		lost := f.started && !moved && t.fallback != fallbackURL && out.Context().Err() == nil
		last := x.peer || f.final || lost && !g.again(x, f.cause, false) // for a peer's request, the peer decides
		started = started || f.started
		f.started = started // the client must also hear of an earlier attempt
		switch {
		case out.Context().Err() != nil:
			return nil, out.Context().Err()
		case x.slow.Load():
			return nil, errSlow
		case last:
			return nil, x.giveUp(f)
		case !x.body.again():
			f.reason += "; " + errNotKept.Error()
			return nil, f
		}
		x.retries++
		if !x.expects && x.stream == nil { // that body comes only when it is wanted
			x.body.ahead(out.ContentLength)
		}
		if err := g.hold(out.Context(), x, t, f); err != nil {
			return nil, err
		}
	}
}

// giveUp returns the failure with which a request ends.
func (x *exchange) giveUp(f *failure) *failure {
	if x.stream != nil && x.exhausted() {
		f.reason = reasonTooManyLosses + f.reason
	}
	return f
}

// try makes one attempt.
func (g *Gate) try(x *exchange, t target, out *http.Request) (*http.Response, *failure) {
	ctx := x.begin(out.Context(), &g.attempts, t)
	if f := t.enter(x, out.Method); f != nil {
		x.end()
		return nil, f
	}
	g.crashes.began(x, t)
	res, f := g.forward(ctx, x, t, out)
	if f == nil {
		x.spans.answered(res)
		return res, nil
	}
	if t.fallback != "" {
		g.metrics.fallbacks.WithLabelValues(x.label(), t.fallback, "failed").Inc()
	}
	if x.body.exceeded() {
		f = g.tooLarge(x)
	} else if x.body.broken() {
		f = &failure{status: http.StatusBadRequest, started: f.started, final: true, reason: "the request body is truncated or malformed"}
	} else if cut := context.Cause(ctx); cut != nil {
		f.reason = cut.Error()
	} else if f.started && !x.slow.Load() {
		t.judge(x.sample, true)
	}
	if !f.started {
		x.aloneSince = 0
	}
	x.spans.failed(f)
	x.end()
	return nil, f
}

// forward sends the request of an attempt to its target.
func (g *Gate) forward(ctx context.Context, x *exchange, t target, out *http.Request) (*http.Response, *failure) {
	if t.fallback == fallbackURL {
		x.spans.try(t.name(g.cfg.Node), 0, &http.Request{Method: out.Method, Header: http.Header{}}) // the URL gets no trace headers
		if g.cfg.app != nil {
			return relayFallback(ctx, g, x, t, out)
		}
		return g.sendToURL(ctx, x, t, out)
	}
	req, f := g.request(x, t, out)
	if f != nil {
		return nil, f
	}
	x.spans.try(t.name(g.cfg.Node), t.epoch, req)
	return g.send(x, t, req.WithContext(ctx))
}

// request makes the request of an attempt. What an earlier one was given may still be read.
func (g *Gate) request(x *exchange, t target, out *http.Request) (*http.Request, *failure) {
	req := *out
	req.Header = out.Header.Clone()
	req.URL = &url.URL{Scheme: "http", Opaque: out.URL.Opaque, Path: out.URL.Path, RawPath: out.URL.RawPath, RawQuery: out.URL.RawQuery, ForceQuery: out.URL.ForceQuery}
	if x.body != nil && x.stream == nil { // a stream supplies its own body, see beforeSend
		var err error
		if req.Body, err = x.body.attempt(); err != nil {
			return nil, failureIf(true, err.Error())
		}
		// For what the transport itself sends again: that of which nothing was written.
		req.GetBody = x.body.attempt
		if !x.grpc && out.ContentLength > 0 && out.ContentLength <= smallBody {
			if content, ok := x.body.gather(out.ContentLength); ok {
				req.Body = io.NopCloser(bytes.NewReader(content)) // net/http sends this type in one packet with the headers
			}
		}
	}
	req.Header.Set(headerGroup, x.Group)
	req.Header.Set(headerAttemptOf, x.id)
	if t.epoch != 0 {
		req.Header.Set(headerEpoch, strconv.FormatUint(t.epoch, 10))
	}
	if t.local != nil {
		req.URL.Host = t.local.Address
		if x.keyName != "" {
			t.local.authorize(req.Header)
		}
		// Servers recognize a browser's same-origin request by comparing Origin with Host.
		_, origin, _ := strings.Cut(req.Header.Get("Origin"), "://")
		if x.rewriteHost || t.local.RewriteHost && (origin == "" || origin != req.Host) {
			req.Host = t.local.Address
		}
		return &req, nil
	}
	peer, ok := g.cfg.Cluster.Peer(t.node)
	if !ok {
		return nil, failureIf(true, "the gate of node "+t.node+" is not known: start it with --gate-listen")
	}
	req.URL.Host = peer.poolName(t.node)
	req.Header.Set(headerPass, peer.Pass)
	if t.fallback != "" {
		req.Header.Set(headerFallback, t.fallback)
	} else if t.balanced {
		req.Header.Set(headerBalance, x.balanced.encode(g.cfg.Node))
	}
	if x.mayDetach {
		req.Header.Set(headerDetach, "1")
	} else if x.resends && x.Generates {
		req.Header.Set(headerOrigin, g.cfg.Node)
	}
	if (x.resends || t.balanced) && (x.lastTry || !x.resendable()) {
		req.Header.Set(headerLastTry, "1")
	}
	if x.Warm {
		req.Header.Set(headerWarm, "1")
	}
	if x.rewriteHost {
		req.Header.Set(headerRewriteHost, "1")
	}
	if out.ContentLength > g.cfg.Limits.KeptBody || out.ContentLength < 0 && !x.grpc {
		// It cannot be kept: it waits until the other gate takes the request.
		req.Header.Set("Expect", "100-continue")
	}
	return &req, nil
}

// send returns the answer of an instance, not that of a gate that got none.
func (g *Gate) send(x *exchange, t target, req *http.Request) (*http.Response, *failure) {
	through := g.instances
	if t.local == nil {
		through = g.peers
	}
	way := through.http1
	if x.grpc {
		way = through.http2
	}
	defer x.attempt.EndWait()
	if t.local == nil {
		if err := g.checkPeer(req.Context(), x.attempt, t); err != nil {
			return nil, failed(err)
		}
	}
	x.attempt.BeginWait(time.Now())
	if f := g.beforeSend(x, t, req); f != nil {
		return nil, f
	}
	if g.cfg.app != nil {
		x.describePrefill(req.Header)
	}
	t.fenceBody(x, req)
	res := x.takePrefetched(req)
	if res == nil {
		var err error
		if res, err = t.roundTrip(g, way, req); err != nil {
			return nil, failed(err)
		}
	}
	if t.local != nil {
		x.noteBadInput(res)
	}
	if t.local == nil && res.Header.Get(headerOutcome) != "" {
		_ = res.Body.Close() // there is none
		f := peerFailure(res.Header)
		if g.crashes.refused(f); g.cfg.app != nil {
			explainOldMember(t.node, f)
		}
		if f.refusal == refusedPass && !res.Close {
			// It may be another node's gate, and release 0.1.0 keeps the connection open.
			g.peers.close()
		}
		return nil, f
	}
	if code := res.StatusCode; code < http.StatusOK && (code != http.StatusSwitchingProtocols || req.Header.Get("Upgrade") == "") {
		_ = res.Body.Close()
		return nil, failed(errors.New("invalid status or unrequested protocol switch"))
	}
	x.turnedAway = t.local == nil && res.Header.Get(headerRefusal) == refusedClient
	if x.owner != nil {
		return res, x.prefetch(req, res)
	}
	if f := g.screenResponse(x, t, res); f != nil {
		_ = res.Body.Close()
		return nil, f
	}
	if t.fenced(req.Context(), x.attempt) {
		// This host has slept since the lease was looked at, and nobody has cut the request yet.
		_ = res.Body.Close() // it may be anything
		return nil, &failure{status: http.StatusBadGateway, started: true, reason: errLeaseOver.Error()}
	}
	stream, f := g.streamOf(x, t, res)
	if f == nil {
		if err := x.take(stream); err != nil {
			f = failed(err) // it was cut
		}
	}
	if f != nil {
		_ = res.Body.Close()
		return nil, f
	}
	return g.answered(req.Context(), x, t, res), nil
}
