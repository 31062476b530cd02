// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Visit is one attempt at a local server, for this gate's client or for another gate. Its methods
// are called in this order: Address, Send, CheckLease, Accept or Failed, and End.
type Visit struct {
	server  *Server
	request *exchange.Exchange
	attempt *exchange.Attempt
	// placement is nil unless the attempt is balanced.
	placement *protocol.Placement
	// began is when a balanced attempt was admitted. It is zero if the server was full, so that the
	// wait in its queue does not count as its response time.
	began time.Time
	// startedAtOnce is set if a balanced attempt is known not to wait in that queue.
	startedAtOnce bool
	crash         crashFacts
	// outputs is the attempt's count of outputs, as far as the server has counted them too.
	outputs uint64
	// badInput is set if the response is a 5xx that the request has caused.
	badInput bool
	// failedElsewhere is set if another server had answered the request with an error. A second one then
	// speaks against the request, and not against this server.
	failedElsewhere bool
	// sent is the request as the server got it. It has no URL unless it is fit to be replayed.
	sent knownRequest
	// failed is set once the server has failed the request, also with an unusable answer.
	failed atomic.Bool
	// counted is set once the attempt has a result.
	counted atomic.Bool
	// resumeWarming lets the server take warming requests again. It may be nil.
	resumeWarming func()
}

// Enter adds a started attempt to the table, and admits it. placement is nil unless the attempt is
// balanced. The caller ends the visit even if Enter fails.
func (s *Server) Enter(
	attempt *exchange.Attempt,
	placement *protocol.Placement,
	method string,
) (*Visit, *protocol.Failure) {
	visit := &Visit{server: s, request: attempt.Request, attempt: attempt, placement: placement}
	visit.failedElsewhere = attempt.Request.GotError()
	if placement != nil {
		attempt.Clients = placement.Clients
		attempt.Unlimited = placement.Limit == 0
	}
	return visit, visit.admit(method)
}

// admit applies the rule for the attempt's kind: balanced, leased or unleased.
func (v *Visit) admit(method string) *protocol.Failure {
	if v.placement != nil {
		return v.takeSlot()
	}

	// The attempt enters the table before the lease is checked, so that it cannot miss the event
	// that ends the lease.
	v.server.gate.cfg.Attempts.Add(v.attempt)
	leased := v.attempt.Epoch != 0
	if leased {
		epoch, ok := v.server.Lease()
		return protocol.UnavailableIf(!ok || epoch != v.attempt.Epoch, "the primary's lease has just expired")
	}

	// The attempt is unleased. A POST may need the engine, and takes precedence over warming.
	if method == http.MethodPost {
		v.resumeWarming = v.server.warming.Yield()
	}
	return nil
}

// Direct is Visit.Address for the gate's own requests on behalf of a client, which need no visit.
func (s *Server) Direct(request *exchange.Exchange, req *http.Request) {
	(&Visit{server: s, request: request}).Address(req)
}

// Address directs a request to the server.
func (v *Visit) Address(req *http.Request) {
	req.URL.Host = v.server.Address
	if v.request.From.Check && v.server.HealthPath != "" && upstream.IsHealthCheck(req.URL.Path) {
		req.URL.Path = v.server.HealthPath
	}
	if v.request.KeyName != "" { // the gate has removed the client's key
		v.server.authorize(req.Header)
	}

	// Rewrite Host if the route or the instance asks for it. The instance's setting spares a
	// browser's same-origin request, which servers recognize by comparing Origin with Host.
	_, origin, _ := strings.Cut(req.Header.Get("Origin"), "://")
	sameOrigin := origin != "" && origin == req.Host
	if v.request.RewriteHost || (v.server.RewriteHost && !sameOrigin) {
		req.Host = v.server.Address
	}
}

// Send sends the request and returns the server's response. Some servers abort a request without
// saying so, and the aborts.Detector makes that explicit in the response.
func (v *Visit) Send(req *http.Request) (*http.Response, *protocol.Failure) {
	const metricsTimeout = 5 * time.Second // bounds how long the check for an abort delays a response
	gate := v.server.gate

	if failure := v.awaitTurn(req.Context()); failure != nil {
		return nil, failure
	}

	v.noteRequest(req)

	// A streamed or large upload may outlast the lease.
	longUpload := v.request.GRPC || req.ContentLength < 0 || req.ContentLength > buffer.SmallBody
	if req.Body != nil && longUpload {
		req.Body = &leasedBody{ReadCloser: req.Body, visit: v, ctx: req.Context()}
	}

	getMetrics := func(ctx context.Context, path string) (int, []byte, error) {
		return gate.Channel(req).Do(ctx, metricsTimeout, http.MethodGet, path, nil)
	}
	res, err := v.server.aborts.RoundTrip(toServer{v}, req, getMetrics)
	if err != nil {
		return nil, upstream.Failure(err)
	}
	v.badInput = isBadInput(res)
	v.noteStatus(res.StatusCode)
	return res, exchange.CheckStatus(req, res)
}

// toServer is the transport of a visit. A request may have waited for the gate's own checks of the
// server until it gets there, and its gauges cannot show it before that.
type toServer struct{ visit *Visit }

// RoundTrip implements http.RoundTripper.
func (t toServer) RoundTrip(req *http.Request) (*http.Response, error) {
	t.visit.attempt.NoteSent()
	request := t.visit.request
	server := t.visit.server.gate.Transports.For(request.GRPC)
	if request.Job != nil {
		return request.Config.Jobs.RoundTrip(server.RoundTrip, req, request.Group, request.Job)
	}
	return server.RoundTrip(req)
}

// CheckLease fails a response that has begun after the end of its lease. This host may have been
// suspended, so that no event has cut the attempt yet. v may be nil.
func (v *Visit) CheckLease(ctx context.Context) *protocol.Failure {
	if v == nil || !v.fenced(ctx) {
		return nil
	}
	return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: exchange.ErrLeaseOver.Error()}
}

// Accept prepares the server's response for the client, and updates the server's statistics. It
// does not change the events of a stream, which is the job of package stream.
func (v *Visit) Accept(ctx context.Context, res *http.Response) {
	request := v.request
	balanced := v.placement != nil

	// Feed warming and the server's statistics. A continuation in another API has another path, and
	// is no prompt to warm with.
	if res.Request.URL.Path == request.Info.ServerPath {
		v.offerWarming(res)
	}
	if v.countsForShare() {
		v.server.recent.Add()
	}
	if balanced && request.Info.NeedsEngine {
		v.measure(res)
	}
	v.watchAnswer(res)

	// Replace the headers of gates.
	request.Accept(ctx, v.attempt, request.Config.Node, res)
	v.server.labelVersion(res)
	v.server.hideAddress(res)
	if request.FromGate() && balanced && v.placement.WantsLoad {
		load := v.server.loadFrom(request.SenderName())
		res.Header.Set(protocol.HeaderLoad, fmt.Sprint(load.Running, load.Own))
	}

	// Make the body end with the lease. That of a WebSocket must stay writable.
	body := &leasedBody{ReadCloser: res.Body, visit: v, ctx: ctx, isResponse: true}
	if socket, ok := res.Body.(io.Writer); ok {
		res.Body = leasedSocket{leasedBody: body, socket: socket}
	} else {
		res.Body = body
	}
}

// hideAddress turns the URLs in a response's headers into paths if they have the server's own address,
// which no client reaches. A server builds such a URL if it gets that address as Host.
func (s *Server) hideAddress(res *http.Response) {
	for _, values := range res.Header {
		for i, value := range values {
			if !strings.Contains(value, s.Address) {
				continue
			}
			own := regexp.MustCompile(`https?://` + regexp.QuoteMeta(s.Address) + `/+`) // "//" would begin a host
			values[i] = own.ReplaceAllLiteralString(value, "/")
		}
	}
}

// labelVersion names the server's model version in a response, if it has one.
func (s *Server) labelVersion(res *http.Response) {
	if s.Version == nil {
		return
	}
	if version := s.Version(); version != "" {
		quoted := strconv.QuoteToASCII(version) // gRPC allows only printable ASCII
		res.Header.Set(protocol.HeaderModelVersion, quoted[1:len(quoted)-1])
	}
}

// countsForShare reports whether the attempt counts for the server's share of the traffic in
// status. Monitoring and the probes of gates do not.
func (v *Visit) countsForShare() bool {
	request := v.request
	// This leaves out only the unleased requests of other gates that are no fallback.
	forClient := v.placement != nil || v.attempt.Epoch != 0 || request.From.AsFallback || !request.FromGate()
	// An application gate sets Prefilled on its clients' requests, but not on its own probes.
	fromAppGate := request.Role&(exchange.App|exchange.Relay) != 0
	appGateProbe := fromAppGate && request.From.Prefilled == ""
	return forClient && !request.Info.SkipsEngine && !appGateProbe
}

// End lets warming and the next confined request continue. v may be nil.
func (v *Visit) End() {
	if v == nil {
		return
	}
	if v.mayHaveHung() {
		v.noteFailure(hung)
	}
	v.leave()
	if v.resumeWarming != nil {
		v.resumeWarming()
		v.resumeWarming = nil
	}
}

// LeaseEnded reports whether the attempt's lease has ended. v may be nil.
func (v *Visit) LeaseEnded() bool {
	return v != nil && v.attempt.Epoch != 0 && !v.server.Holds(v.attempt.Epoch)
}

// fenced reports whether a leased attempt has permanently lost its lease. A detached attempt is no
// longer leased, and may finish. While a lapsed lease may still return, fenced blocks. Nothing is
// buffered meanwhile: TCP flow control holds the sender.
func (v *Visit) fenced(ctx context.Context) bool {
	if !v.LeaseEnded() || v.attempt.Kind() != attempts.Leased {
		return false
	}
	return !v.server.AwaitLease(ctx, v.attempt.Epoch)
}

// leasedBody ends a request or response body with the lease. Later input would reach a paused
// server, and later output may be from a replaced primary.
type leasedBody struct {
	io.ReadCloser
	visit *Visit
	ctx   context.Context
	// isResponse is unset for the body of the request.
	isResponse bool
}

// Read implements io.Reader. It checks the lease after the read, which may have blocked past the
// lease's end.
func (l *leasedBody) Read(p []byte) (n int, err error) {
	if request := l.visit.request; l.isResponse || request.GRPC {
		n, err = l.ReadCloser.Read(p)
	} else {
		n, err = request.Upload.Deliver(l.ReadCloser, p)
	}
	if l.visit.fenced(l.ctx) {
		return 0, exchange.ErrLeaseOver
	}
	if l.isResponse {
		l.visit.noteOutput()
	}
	return n, err
}

// leasedSocket ends both directions of a WebSocket with the lease.
type leasedSocket struct {
	*leasedBody
	socket io.Writer
}

// Write implements io.Writer.
func (l leasedSocket) Write(p []byte) (int, error) {
	if l.visit.fenced(l.ctx) {
		return 0, exchange.ErrLeaseOver
	}
	return l.socket.Write(p)
}
