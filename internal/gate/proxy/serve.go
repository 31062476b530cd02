// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"cmp"
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientlimit"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// ServeHTTP implements http.Handler. Unless it calls an endpoint or is shed, a request passes these
// stages:
//
//  1. open gives it a role, and parses its head.
//  2. decide finds its target, and may refuse it.
//  3. proxyRequest runs the reverse proxy, whose RoundTrip passes it to one of the halves.
//  4. done records the result and releases its resources.
func (g *Gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	next := g.serve(w, r, handover{})
	for next != nil {
		next = g.serve(w, next.request, *next)
	}
}

// serve is ServeHTTP for a request that may have started before. It returns nil unless the request
// is to start over: with an application gate's newer routes, or at the next group of its search.
func (g *Gate) serve(w http.ResponseWriter, original *http.Request, from handover) *handover {
	app := appRequestOf(&g.cfg, &g.appPasses, original)
	if g.serveEndpoint(w, original, app) {
		return nil
	}
	if g.mustShed(original) {
		g.shed(w, original, roleOf(original, app))
		return nil
	}
	originalQuery := original.URL.RawQuery // a key or an alias may be taken out of it

	call, r := g.open(w, original, app)
	search := call.takeOver(from)
	g.shared.Pacer.Admit(g.requests.Load(), func() string { return g.nameInBacklog(r) })

	// The reverse proxy panics to cut a response, which leaves complete unset.
	complete := false
	defer call.endLostGRPC()
	defer func() {
		clientWaiting := original.Context().Err() == nil
		g.done(call, r, complete, clientWaiting)
	}()

	// Forward the request if it passes.
	leaveAddress, failure := g.enterAddress(r)
	defer leaveAddress()
	failure = cmp.Or(g.screen(call, r), failure)
	if failure == nil {
		failure = g.decide(call, r, search)
	}
	if failure != nil {
		g.fail(call.reply, r, g.refusal(r.Context(), call, failure))
	} else {
		g.proxyRequest(call, r)
	}
	call.reply.reportLateError(call.Info.Dialect)
	complete = true

	if call.restart != notAtAll {
		return call.handOver(original, originalQuery, from)
	}
	return nil
}

// open starts an exchange. The returned http.Request carries it in its context.
func (g *Gate) open(w http.ResponseWriter, r *http.Request, app *appRequest) (*request, *http.Request) {
	call := g.newRequest(r, app)
	call.Spans = exchange.BeginSpans(g.cfg.Tracer, r, call.Group)

	ctx := context.WithValue(r.Context(), requestKey{}, call)
	ctx, call.Cancel = context.WithCancelCause(ctx)
	r = r.WithContext(ctx)

	call.reply = newReply(w, r, g)
	call.content = content{Gate: g, call: call, r: r}
	if r.ProtoMajor == 1 {
		// Clear the deadline that finishHTTP1 has set for the connection's previous request.
		_ = call.reply.control.SetWriteDeadline(time.Time{})
	}
	g.requests.Add(1)
	return call, r
}

// proxyRequest forwards a request and copies its response. It panics with http.ErrAbortHandler if
// the response is cut.
func (g *Gate) proxyRequest(call *request, r *http.Request) {
	if g.countsTraffic(call) {
		g.cfg.Traffic.Begin(call.Group)
		defer g.cfg.Traffic.End(call.Group)
	}

	// Sample the request as evidence of the local server's health, but only if it needs the engine:
	// a server whose engine has failed still responds to monitoring and tokenizes.
	if g.server.Server(call.Group) != nil && !call.Info.SkipsEngine {
		call.BeginSample(r)
	}

	// Prepare the upload. If a step has begun to read it, it has its timeout already.
	if r.ContentLength != 0 && r.Body != nil {
		if call.Body == nil {
			r.Body = call.content.openUpload()
		}
		if r.ProtoMajor == 1 && call.Upload.Expects {
			call.Upload.Continue = func() { call.reply.ResponseWriter.WriteHeader(http.StatusContinue) }
		}
	}
	if call.mayStreamEarly(r) {
		call.KeepAlive = call.reply.keepAlive
	}

	// A request with a transport of its own gets a copy of the proxy.
	proxy := g.proxy
	if call.rewriting.transport != nil {
		own := *g.proxy
		own.Transport = call.rewriting.transport
		proxy = &own
	}
	if call.target.search != nil {
		proxy = call.target.search.screening(*proxy)
	}
	proxy.ServeHTTP(call.reply, lendBody(r))
}

// RoundTrip is the transport of the gate's reverse proxy, and is not meant for other callers.
func (g *Gate) RoundTrip(out *http.Request) (*http.Response, error) {
	call := requestOf(out.Context())
	if call.Upload.Continue != nil {
		out = continueFirst(out, call)
	}

	// The gate itself lists the models of several routes, and describes an alias.
	if out.Method == http.MethodGet {
		if format, isList := listFormats[out.URL.Path]; isList && call.target.routes != nil {
			return g.listModels(call, out, format), nil
		}
		if call.Alias != "" && strings.HasPrefix(call.Info.ServerPath, modelPath) {
			return g.describeAlias(call, out), nil
		}
	}

	if call.Role == exchange.Client && len(call.target.routes) > 1 && suitsAnyGroup(&call.head, &call.target) {
		if res := g.askAnyGroup(call, out); res != nil {
			return res, nil
		}
	}

	// If no step has read the body, buffer it while it is sent, for another attempt. A small body,
	// or the start of one of unknown length, is kept even if the gate's buffer is full.
	if out.Body != nil && call.Body == nil {
		call.Body = &buffer.Body{
			Source:   out.Body,
			Length:   call.Length,
			MaxBody:  g.cfg.Limits.KeptBody,
			MaxInUse: call.MaxKept(),
			InUse:    &g.shared.Kept,
			// A body of unknown length may still fit, but only the client's gate would send it again.
			Frugal: call.frugal() && (call.Length > 0 || call.FromGate()),
		}
		if call.Length <= buffer.SmallBody {
			call.Body.Floor = buffer.SmallBody
		}
	}
	call.content.readSmallBody()

	// Another gate has chosen the local server. For a client, this gate chooses.
	forward := g.client.Forward
	if call.FromGate() {
		forward = g.server.Forward
	}
	res, err := forward(call.Exchange, out)
	if err != nil {
		return nil, err
	}
	if err := g.hideInResponse(call, res); err != nil {
		return nil, err
	}
	g.rewriteResponse(call, res)
	return res, nil
}

// done ends an exchange. complete is set unless its response was cut, and clientWaiting if its
// client is still connected.
func (g *Gate) done(call *request, r *http.Request, complete, clientWaiting bool) {
	defer g.requests.Add(-1)

	// The status is the one that the client got, or else the server's. Without either, the client
	// has left before any response.
	header := call.reply.Header()
	status := cmp.Or(call.reply.code, call.Result.Status, codeGone)
	outcome := exchange.Outcome{
		Code:     call.Code(status, header),
		Header:   header,
		Complete: complete,
		Waiting:  clientWaiting,
	}

	// A rerouted request has no attempt left, and the next gate finishes and records it.
	if call.restart != notAtAll {
		call.release(header)
		return
	}

	key := call.key
	if !call.FromGate() {
		key = g.finalKey(r.Context(), call)
		call.classify(&outcome, &key)
	}

	// Tell the half that has forwarded the request, its Owner, how it ended. A request without one
	// was refused or served by this package, and the client side records it if it is a client's.
	if call.Owner != nil {
		call.Owner.Record(outcome)
	} else if !call.FromGate() {
		g.client.Record(call.Exchange, outcome)
	}
	call.release(header)

	// Finish the response. net/http sends the trailers after the handler returns.
	if r.ProtoMajor == 1 {
		call.reply.finishHTTP1(call, outcome.Broken())
	}
	dropGateTrailers(header)

	// Record it in the metrics, the trace and the log.
	call.correctAppTokens(outcome.Broken())
	g.metrics.count(call, outcome)
	g.countEnding(call, outcome.Ending)
	g.countTraffic(call, outcome)
	call.Spans.End(&call.Result, outcome)
	if g.cfg.AccessLog {
		logAccess(call, r, outcome, cmp.Or(call.KeyName, key.name))
	}
}

// release frees a request's memory and its context, and ends it in the client limits.
func (call *request) release(response http.Header) {
	call.Body.Close()
	call.Copies.Release()
	call.Cancel(nil)

	// If the request did not start, the application gate sends it again. Give back what it took
	// from the client's rate, or it would count twice. An unrated request has taken nothing.
	// The same goes for each group of a search but the last, and for a request that a member has
	// refused, for example because its key was removed.
	notStarted := call.Role == exchange.App && response.Get(protocol.HeaderOutcome) == protocol.OutcomeNotStarted
	refund := (notStarted || call.restart == atNextGroup || call.Result.RefusedByMember) && !call.Info.Unrated
	for _, client := range [...]*clientlimit.Client{call.Client, call.keyClient} {
		if client == nil {
			continue
		}
		if refund {
			client.Refund()
		}
		client.Done()
	}
}
