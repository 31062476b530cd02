// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"crypto/subtle"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/downstream"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/stream"
	"github.com/hastate/hastate/gate/internal/suspects"
	"github.com/hastate/hastate/gate/internal/usage"
)

// request is an exchange with what only the checks and the response's rewriting need.
type request struct {
	*exchange.Exchange
	// route is zero for a member's request. byModel are the routes among which the model decides,
	// or nil.
	route   Route
	byModel []Route
	// app is nil unless an application gate has sent the request.
	app   *appRequest
	reply *reply
	// keyClient counts the request against its API key's own limits. It may be nil.
	keyClient *clientlimit.Client
	// replaced is set if the body is not the client's, and pathChanged if the path is not.
	replaced, pathChanged bool
	// stored is set if the request is for the gate's response store.
	stored *storedCall
	// transport wraps Gate.RoundTrip, and rewriteIDs is its stream step. Both may be nil.
	transport  http.RoundTripper
	rewriteIDs stream.Step
	// tokens is the response's usage. hideUsage is set if only the gate has asked for it.
	tokens    usage.Counts
	hideUsage bool
	// sentBody is the client's body, if that was replaced and MayReroute is set. rerouted is set if
	// another gate will respond.
	sentBody []byte
	rerouted bool
}

type requestKey struct{}

// requestOf finds the request in the context of one that the reverse proxy sends.
func requestOf(ctx context.Context) *request { return ctx.Value(requestKey{}).(*request) }

// ServeHTTP implements http.Handler. Unless it calls an endpoint, a request passes these stages:
//
//  1. open gives it a role and a route.
//  2. The checks of that role classify the request, and may refuse it.
//  3. proxyRequest runs the reverse proxy, whose RoundTrip passes it to one of the halves.
//  4. done records the result and releases its resources.
func (g *Gate) ServeHTTP(w http.ResponseWriter, r *http.Request) { g.serve(w, r, handover{}) }

// serve returns nil unless an application gate's newer routes are to get the request.
func (g *Gate) serve(w http.ResponseWriter, original *http.Request, from handover) *handover {
	app := appRequestOf(&g.cfg, g.pass, original)
	if g.serveEndpoint(w, original, app) {
		return nil
	}
	client := original.Context()
	query := original.URL.RawQuery
	complete := false
	x, r := g.open(w, original, app)
	x.takeOver(from)
	defer func() { g.done(x, r, complete, client.Err() == nil) }()
	s := &checker{Gate: g, x: x, r: r, leaveAddress: func() {}}
	defer func() { s.leaveAddress() }()
	if f := s.run(); f != nil {
		g.fail(x.reply, r, f)
	} else {
		g.proxyRequest(x, r)
	}
	x.reply.reportLateError(x.Info.Dialect)
	complete = true
	if x.rerouted {
		return x.handOver(original, query, from)
	}
	return nil
}

// hasPass reports whether a request carries this gate's own pass, which only members know.
func (g *Gate) hasPass(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.Header.Get(protocol.HeaderPass)), []byte(g.pass)) == 1
}

// serveEndpoint serves a gate's call of one of the protocol.Endpoints, and reports whether r is
// one.
func (g *Gate) serveEndpoint(w http.ResponseWriter, r *http.Request, app *appRequest) bool {
	i := slices.IndexFunc(protocol.Endpoints[:], func(e protocol.Endpoint) bool {
		return r.Header[e.Header] != nil &&
			r.Header.Get(e.Header) != "" &&
			(g.hasPass(r) || e.ForApps && app != nil && app.refusal == nil)
	})
	if i < 0 {
		return false
	}
	header := protocol.Endpoints[i].Header
	group := r.Header.Get(protocol.HeaderGroup)
	sender := r.Header.Get(protocol.HeaderOrigin)
	if app != nil {
		sender = app.name
	}
	switch value := r.Header.Get(header); { // after a failed write, the sender asks again
	case header == protocol.HeaderWarming:
		g.server.ServeWarming(w, r)
	case header == protocol.HeaderReport:
		_ = json.NewEncoder(w).Encode(g.server.Server(group).ReportTo(sender))
	case header == protocol.HeaderDrain && app != nil:
		movable, _ := strconv.Atoi(value)
		_, _ = io.WriteString(w, g.server.PollDrain(group, sender, movable))
	case header == protocol.HeaderDrain:
		movable := g.shared.Attempts.Raise(
			attempts.Server{Group: group, Node: sender},
			g.shared.DrainEvent(group, value),
		).Movable()
		w.Header().Set(protocol.HeaderDrain, strconv.Itoa(movable))
	case header == protocol.HeaderSuspect:
		g.shared.Suspects.Put(suspects.Decode(value, time.Now()), time.Now())
	case g.cfg.VirtualAddress == nil:
		return false
	default:
		if err := g.cfg.VirtualAddress.Receive(r.Body, sender == g.cfg.Node); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
		}
	}
	return true
}

// open starts an exchange. The returned http.Request carries it in its context.
func (g *Gate) open(w http.ResponseWriter, r *http.Request, app *appRequest) (*request, *http.Request) {
	x := g.newRequest(r, app)
	x.Spans = exchange.BeginSpans(g.cfg.Tracer, r, x.Group)
	ctx, cancel := context.WithCancelCause(context.WithValue(r.Context(), requestKey{}, x))
	r = r.WithContext(ctx)
	x.Cancel = cancel
	x.reply = newReply(w, r, g)
	if r.ProtoMajor == 1 {
		_ = x.reply.control.SetWriteDeadline(time.Time{}) // set for the previous request, see finishHTTP1
	}
	g.requests.Add(1)
	return x, r
}

// newRequest reads the request line and the headers.
func (g *Gate) newRequest(r *http.Request, app *appRequest) *request {
	h := r.Header
	x := &request{app: app, Exchange: &exchange.Exchange{
		Config:      g.shared,
		Role:        roleOf(r, app),
		Began:       time.Now(),
		ID:          requestID(h),
		Length:      r.ContentLength,
		GRPC:        isGRPC(r),
		RewriteHost: g.cfg.RewriteHost || r.Host == "",
	}}
	x.Copies.InUse = &g.shared.Kept
	x.Upload.Expects = r.ProtoAtLeast(1, 1) && h.Get("Expect") != ""
	if r.ProtoMajor == 1 {
		x.Upload.Conn = downstream.ConnOf(r)
		x.Upload.HasBody = r.ContentLength != 0
	}
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		x.Idempotent = !x.GRPC && h.Get("Upgrade") == ""
	default:
		x.Idempotent = h.Get("Idempotency-Key") != "" || h.Get("X-Idempotency-Key") != ""
	}
	if x.Trusted() {
		x.setRoute(Route{Group: h.Get(protocol.HeaderGroup), Warm: h.Get(protocol.HeaderWarm) != ""}, r)
		x.From = senderOf(h)
		x.MayDetach = h.Get(protocol.HeaderDetach) != ""
		x.RewriteHost = x.RewriteHost || h.Get(protocol.HeaderRewriteHost) != ""
		return x
	}
	if g.cfg.IgnoreGroupHeader {
		h.Del(protocol.HeaderGroup)
	}
	route, byModel := g.cfg.route(h.Get(protocol.HeaderGroup), r.Host, r.URL.Path)
	x.setRoute(route, r)
	x.byModel = byModel
	x.Named = h.Get(protocol.HeaderGroup) != ""
	if app != nil {
		x.From.Prefilled = h.Get(protocol.HeaderPrefilled)
	}
	return x
}

// senderOf reads how another gate wants the local server to be used.
func senderOf(h http.Header) exchange.Sender {
	s := exchange.Sender{
		Origin:     h.Get(protocol.HeaderOrigin),
		Placement:  protocol.ReadPlacement(h),
		AsFallback: h.Get(protocol.HeaderFallback) != "",
		Prefilled:  h.Get(protocol.HeaderPrefilled),
	}
	s.Epoch, _ = strconv.ParseUint(h.Get(protocol.HeaderEpoch), 10, 64)
	s.Resends = (s.Origin != "" || s.Placement != nil) && h.Get(protocol.HeaderLastTry) == ""
	return s
}

// isGRPC reports whether a request is gRPC, which needs HTTP/2. gRPC-Web is ordinary HTTP.
func isGRPC(r *http.Request) bool {
	rest, ok := strings.CutPrefix(r.Header.Get("Content-Type"), "application/grpc")
	return ok && r.ProtoMajor == 2 && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// proxyRequest forwards a request and copies its response. It panics with http.ErrAbortHandler if
// the response is cut.
func (g *Gate) proxyRequest(x *request, r *http.Request) {
	if g.countsTraffic(x) {
		g.cfg.Traffic.Begin(x.Group)
		defer g.cfg.Traffic.End(x.Group)
	}
	// A server whose engine has failed still responds to monitoring and tokenizes.
	if g.cfg.Traffic != nil && g.server.Server(x.Group) != nil && !x.Info.SkipsEngine {
		x.BeginSample(g.cfg.Traffic.Server(x.Group), r)
	}
	if r.ContentLength != 0 && r.Body != nil {
		if x.Body == nil {
			r.Body = newUpload(r, x)
		}
		if r.ProtoMajor == 1 && x.Upload.Expects {
			x.Upload.Continue = func() { x.reply.ResponseWriter.WriteHeader(http.StatusContinue) }
		}
	}
	proxy := g.proxy
	if x.transport != nil {
		proxy = new(*proxy)
		proxy.Transport = x.transport
	}
	// A browser needs the server's CORS headers, and another gate the status.
	if x.Role == exchange.Client &&
		x.Info.Streams &&
		x.Info.Dialect != nil &&
		x.Info.Dialect.Framing == dialect.SSE &&
		r.Header.Get("Origin") == "" {
		x.KeepAlive = x.reply.keepAlive
	}
	proxy.ServeHTTP(x.reply, r)
}

// RoundTrip is the transport of the gate's reverse proxy, and is not meant for other callers.
func (g *Gate) RoundTrip(out *http.Request) (*http.Response, error) {
	x := requestOf(out.Context())
	if format, ok := listFormats[out.URL.Path]; ok && x.byModel != nil && out.Method == http.MethodGet {
		return g.listModels(x, out, format), nil
	}
	if x.Alias != "" && out.Method == http.MethodGet && strings.HasPrefix(x.Info.ServerPath, modelPath) {
		return g.describeAlias(x, out), nil
	}
	if out.Body != nil && x.Body == nil {
		x.Body = &buffer.Body{
			Source:   out.Body,
			Length:   x.Length,
			MaxBody:  g.cfg.Limits.KeptBody,
			MaxInUse: x.MaxKept(),
			InUse:    &g.shared.Kept,
		}
		if x.Length <= buffer.SmallBody {
			x.Body.Floor = buffer.SmallBody
		}
	}
	forward := g.client.Forward
	if x.FromGate() {
		forward = g.server.Forward
	}
	res, err := forward(x.Exchange, out)
	if err == nil {
		g.rewriteResponse(x, res)
	}
	return res, err
}

// done ends an exchange. complete is set unless its response was cut, and waiting if its client is
// still there.
func (g *Gate) done(x *request, r *http.Request, complete, waiting bool) {
	defer g.requests.Add(-1)
	h := x.reply.Header()
	w := x.reply
	o := exchange.Outcome{
		Code:     x.Code(cmp.Or(w.code, x.Result.Status, codeGone), h),
		Header:   h,
		Complete: complete,
		Waiting:  waiting,
	}
	switch {
	case x.rerouted: // it has no attempt left, and the next gate records it
	case x.Owner != nil:
		x.Owner.Record(o)
	case !x.FromGate():
		g.client.Record(x.Exchange, o)
	}
	x.Body.Release()
	x.Copies.Release()
	x.Cancel(nil)
	for _, client := range [...]*clientlimit.Client{x.Client, x.keyClient} {
		if client == nil {
			continue
		}
		if x.Role == exchange.App && !x.Info.Unrated && h.Get(protocol.HeaderOutcome) == protocol.OutcomeNotStarted {
			client.Refund() // the application gate will send it again
		}
		client.Done()
	}
	if x.rerouted {
		return
	}
	if r.ProtoMajor == 1 {
		w.finishHTTP1(x, o.Broken())
	}
	for name := range h {
		if trailer, ok := strings.CutPrefix(name, http.TrailerPrefix); ok && protocol.IsGateHeader(trailer) {
			delete(h, name)
		}
	}
	x.correctAppTokens(o.Broken())
	g.metrics.count(x, o)
	g.countTraffic(x, o)
	x.Spans.End(&x.Result, o)
	if g.cfg.AccessLog {
		logAccess(x, r, o)
	}
}
