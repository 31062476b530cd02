// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"crypto/subtle"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/hastate/hastate/gate/internal/reqinfo"
)

// ServeHTTP implements http.Handler. A request passes these stages:
//
//  1. open selects its route and starts its exchange.
//  2. screen decides what it is, and refuses it if it is malformed, forbidden or over a limit.
//  3. relay runs the reverse proxy, whose RoundTrip chooses a target, holds, retries and resumes.
//  4. done releases its resources and records the result.
func (g *Gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	visitor := guestOf(&g.cfg, g.pass, r)
	if g.serveGuest(w, r, visitor) || g.serveWarming(w, r) || g.serveDrain(w, r) || g.serveReport(w, r) || g.serveClients(w, r) || g.crashes.serve(r) {
		return
	}
	client, complete := r.Context(), false
	x, r, reply := g.open(w, r, visitor)
	defer func() {
		broken := !complete && client.Err() == nil
		g.crashes.ended(x, complete, client.Err() == nil)
		g.done(x, r, reply, broken)
	}()
	s := &screening{Gate: g, x: x, r: r, w: reply, leaveAddress: func() {}}
	defer func() { s.leaveAddress() }()
	if f := s.screen(); f != nil {
		g.fail(reply, r, f)
	} else {
		g.relay(x, r, reply)
	}
	complete = true
}

// open starts an exchange. The returned request carries it in its context.
func (g *Gate) open(w http.ResponseWriter, r *http.Request, visitor *guest) (*exchange, *http.Request, *reply) {
	x := newExchange(r, &g.cfg.Settings, visitor == nil && r.Header.Get(headerPass) != "")
	if x.guest = visitor; visitor != nil { // it is routed like a client's request, and then served like a peer's
		x.peer = visitor.relay == "" || visitor.refusal != nil
		x.prefilled = r.Header.Get(headerPrefilled)
	}
	x.spans = beginSpans(g.cfg.Tracer, r, x)
	ctx, cancel := context.WithCancelCause(context.WithValue(r.Context(), exchangeKey{}, x))
	x.all, x.cooldown = cancel, cmp.Or(g.cfg.cooldown, cooldown)
	x.copies.budget = &g.kept
	r = r.WithContext(ctx)
	reply := newReply(w, r, g)
	x.reply = reply
	if r.ProtoMajor == 1 {
		_ = reply.control.SetWriteDeadline(time.Time{}) // set for the previous request, see done
	}
	g.requests.Add(1)
	return x, r, reply
}

// screening is the state of the checks that precede forwarding.
type screening struct {
	*Gate
	x *exchange
	r *http.Request
	w *reply
	// fields has what was read of the body so far. It is nil until readBody.
	fields *reqinfo.Fields
	// unreadable is why the gate cannot tell what the body means, or nil. Such a request is refused if its
	// route or owner depends on that. Otherwise it goes to the primary as it is, and only once.
	unreadable *failure
	// leaveAddress tells the virtual address that the request has ended.
	leaveAddress func()
}

func (s *screening) screen() *failure {
	for _, check := range [...]func(*screening) *failure{
		(*screening).refuse, (*screening).authenticate, (*screening).checkAddress, (*screening).selectRoute, (*screening).admit,
		(*screening).renameModel, (*screening).checkOwner, (*screening).inspect, (*screening).checkTarget, (*screening).checkCrashes,
		(*screening).askForUsage,
	} {
		if f := check(s); f != nil {
			return f
		}
	}
	return nil
}

// relay forwards a request and copies its response. It panics with http.ErrAbortHandler if the
// response is cut.
func (g *Gate) relay(x *exchange, r *http.Request, w *reply) {
	if g.countsTraffic(x) {
		g.cfg.Traffic.Begin(x.Group)
		defer g.cfg.Traffic.End(x.Group)
	}
	x.sample = g.newSample(x, r)
	if r.ContentLength != 0 && r.Body != nil {
		if x.body == nil {
			r.Body = newUpload(r, w.control, x, g.cfg.Limits.Slow)
		}
		if r.ProtoMajor == 1 && x.expects {
			x.tell = func() { w.ResponseWriter.WriteHeader(http.StatusContinue) }
		}
	}
	proxy := g.proxy
	if x.transport != nil {
		proxy = new(*proxy)
		proxy.Transport = x.transport
	}
	proxy.ServeHTTP(w, r)
}

// ownAPI is in the path of each call of hastate's services: an instance would obey them. What is before it may be stripped.
const ownAPI = "/hastate.v1."

// unknownGate is in the reason for refusing a wrong pass. Releases up to 0.3.0 look for it.
const unknownGate = "does not know this gate"

// fromGate reports whether a request carries this gate's pass.
func (g *Gate) fromGate(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.Header.Get(headerPass)), []byte(g.pass)) == 1
}

// refuse rejects what no route accepts.
func (s *screening) refuse() *failure {
	g, r := s.Gate, s.r
	if up := r.Header.Get("Upgrade"); up != "" && (!strings.EqualFold(up, "websocket") || !r.ProtoAtLeast(1, 1)) {
		// A server may ignore the wish. One that became h2c would carry requests past this gate.
		r.Header.Del("Upgrade")
	}
	switch {
	case s.x.guest != nil && s.x.guest.refusal != nil:
		return s.x.guest.refusal
	case s.x.trusted() && !g.fromGate(r):
		return refuseAs(refusedPass, "node "+g.cfg.Node+" "+unknownGate+": it was restarted, or the request is not from a cluster member")
	case !httpguts.ValidHeaderFieldName(r.Method): // over HTTP/2 it could hold a whole request line
		return &failure{status: http.StatusBadRequest, reason: "the method is malformed", final: true}
	case strings.Contains(r.URL.RawPath, " ") || strings.Contains(r.URL.RawQuery, " "): // only HTTP/2 lets it through
		return &failure{status: http.StatusBadRequest, reason: "the request target contains a space", final: true}
	case strings.Contains(r.URL.Path, ownAPI):
		return &failure{status: http.StatusBadRequest, reason: "this port is the gate, for model server clients: the hastate API is at hanode's --listen address", final: true}
	case r.Method == http.MethodConnect:
		return &failure{status: http.StatusMethodNotAllowed, reason: "the gate does not support CONNECT"}
	case g.requests.Load() > int64(g.cfg.Limits.Requests):
		return failureIf(true, "too many requests in progress at this node")
	}
	return nil
}

// rewrite makes the request that is sent on; each attempt adds where it goes.
func (g *Gate) rewrite(p *httputil.ProxyRequest) {
	x := exchangeOf(p.In.Context())
	dropOurs(p.Out.Header)
	if x.keyName != "" {
		p.Out.Header.Set(headerClient, x.keyName)
	}
	if g.cfg.app != nil {
		x.describeRoute(p.Out.Header, g.cfg.Node)
	}
	g.cfg.forwarded(p.In, p.Out.Header, x.trusted())
	p.Out.Header.Del("Expect") // the client is told to go on when its body is read
	dropReserved(p.In.Trailer) // the announced names; upload.Read drops the values
	p.Out.Trailer = p.In.Trailer
	p.Out.URL.Opaque, p.Out.URL.RawQuery = "", p.In.URL.RawQuery // the reverse proxy drops what it cannot parse
	if x.pathChanged {
		p.Out.URL.Path, p.Out.URL.RawPath = x.ServerPath, ""
	} else if x.StripPath {
		strip(p.Out.URL, x.Path)
	}
	keepPath(p.Out.URL)
	x.describeBody(p.Out)
}

// done ends an exchange, however it went. broken: the client waits for the rest of its answer.
func (g *Gate) done(x *exchange, r *http.Request, w *reply, broken bool) {
	x.end()
	x.body.settle()
	x.copies.release()
	x.all(nil)
	defer g.requests.Add(-1)
	if x.client != nil {
		if x.peer && !x.Unrated && w.Header().Get(headerOutcome) == notStarted {
			x.client.Refund() // the guest will send it again
		}
		x.client.Done()
	}
	if r.ProtoMajor == 1 {
		w.finishHTTP1(x, broken)
	}
	for name := range w.Header() {
		if trailer, ok := strings.CutPrefix(name, http.TrailerPrefix); ok && ours(trailer) {
			delete(w.Header(), name)
		}
	}
	code := x.outcome(cmp.Or(w.code, x.status, codeGone), w.Header())
	x.correctGuestTokens(broken)
	g.metrics.count(x, code, w.firstByte, broken)
	g.countTraffic(x, code, w.firstByte, broken)
	x.spans.end(x, code, broken)
	x.judge(w.Header(), broken)
	if g.logStory(x, w.Header(), code, broken); g.cfg.AccessLog {
		logAccess(g.requestLog(x, w.Header()), x, r, code, w.bytes, broken)
	}
}
