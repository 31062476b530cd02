// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/routing"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// Visit is one attempt at a local server, for this gate's client or for another gate. Its methods
// are called in this order: Address, Send, CheckLease, Accept or Failed, and End.
type Visit struct {
	b       *Server
	x       *exchange.Exchange
	attempt *exchange.Attempt
	// placement is nil unless the attempt is balanced.
	placement *protocol.Placement
	// began is when the attempt was admitted, or zero if the server was full.
	began time.Time
	// aloneSince is Server.entered at the start, or 0 unless this was the server's only attempt.
	aloneSince uint64
	// badInput is set if the response is a 5xx that the request has caused.
	badInput bool
	// resumeWarming may be nil.
	resumeWarming func()
}

// Epoch returns the lease under which the server takes new requests. b may be nil. If the group has
// a newer epoch, that was granted to another node, and the lease is over whatever this node's clock
// says.
func (b *Server) Epoch(p routing.Primary) (uint64, bool) {
	if b == nil {
		return 0, false
	}
	epoch, ok := b.Lease()
	return epoch, ok && epoch >= p.Epoch
}

// Enter adds a started attempt to the table, and admits it. The caller ends the visit even if that
// fails.
func (b *Server) Enter(
	a *exchange.Attempt,
	placement *protocol.Placement,
	method string,
) (v *Visit, f *protocol.Failure) {
	v = &Visit{b: b, x: a.Request, attempt: a, placement: placement}
	if placement != nil {
		f = v.takeSlot()
	} else {
		b.g.cfg.Attempts.Add(a)
		if a.Epoch != 0 { // the lease is checked afterward, so that no request slips in behind a cut
			epoch, ok := b.Lease()
			f = protocol.UnavailableIf(!ok || epoch != a.Epoch, "the primary's lease has just expired")
		} else if method == http.MethodPost {
			v.resumeWarming = b.warming.Yield()
		}
	}
	if f == nil && !v.x.Info.SkipsEngine && v.x.Length != 0 {
		entered := b.entered.Add(1)
		n := b.Count()
		if n.Leased+n.Balanced+n.Unleased == 1 && time.Now().UnixNano() > b.crashGraceUntil.Load() {
			v.aloneSince = entered
		}
	}
	return v, f
}

// takeSlot admits a balanced attempt.
func (v *Visit) takeSlot() *protocol.Failure {
	b := v.b
	x := v.x
	capacity := b.capacity()
	s := &b.slots
	s.mu.Lock()
	running := b.Count().Load()
	if x.NeedsSlot() && x.Info.RunsModel {
		s.senders.Note(x.SenderName(), time.Now())
	}
	if x.NeedsSlot() && !b.admits(x.SenderName(), v.placement, running) {
		s.mu.Unlock()
		return protocol.Refuse(protocol.RefusedFull, protocol.ReasonFull)
	}
	x.Config.Attempts.Add(v.attempt)
	s.window.Admit()
	s.mu.Unlock()
	b.observe(time.Now())
	if capacity == 0 || running < capacity {
		v.began = time.Now()
	}
	if x.NeedsSlot() {
		v.resumeWarming = b.warming.Yield()
	}
	// These checks come last, so that no request slips in behind a drain.
	otherModel := b.Status != nil && b.Status().Model != v.placement.Model
	return protocol.UnavailableIf(
		s.cordoned.Load() > 0 || s.withdrawn.Load() > 0 || b.demoting() || !b.Ready() || otherModel,
		"the model server is draining or not ready",
	)
}

// Address directs a request to the server.
func (v *Visit) Address(req *http.Request) {
	req.URL.Host = v.b.Address
	if v.x.KeyName != "" {
		v.b.authorize(req.Header)
	}
	// Servers recognize a browser's same-origin request by comparing Origin with Host.
	_, origin, _ := strings.Cut(req.Header.Get("Origin"), "://")
	if v.x.RewriteHost || v.b.RewriteHost && (origin == "" || origin != req.Host) {
		req.Host = v.b.Address
	}
}

// Channel returns a channel to a local server for the gate's own requests beside an attempt.
func (g *Gate) Channel(attempt *http.Request) upstream.Channel {
	return upstream.Channel{
		Through: g.Transports.HTTP1,
		Limit:   g.cfg.Limits.KeptBody,
		Checks:  &g.cfg.HealthChecks,
	}.ForAttempt(attempt)
}

// Send returns the server's response, in which a hidden abort becomes explicit.
func (v *Visit) Send(req *http.Request) (*http.Response, *protocol.Failure) {
	const metricsTimeout = 5 * time.Second // bounds how long the check for an abort delays a response
	if req.Body != nil && (v.x.GRPC || req.ContentLength < 0 || req.ContentLength > buffer.SmallBody) {
		req.Body = &leasedBody{ReadCloser: req.Body, v: v, ctx: req.Context()}
	}
	res, err := v.b.aborts.RoundTrip(
		v.b.g.Transports.For(v.x.GRPC),
		req,
		func(ctx context.Context, path string) (int, []byte, error) {
			return v.b.g.Channel(req).Do(ctx, metricsTimeout, http.MethodGet, path, nil)
		},
	)
	if err != nil {
		return nil, upstream.Failure(err)
	}
	v.badInput = isBadInput(res)
	return res, exchange.CheckStatus(req, res)
}

// CheckLease fails a response that has begun after the end of its lease. This host may have been
// suspended, so that no event has cut the attempt yet. v may be nil.
func (v *Visit) CheckLease(ctx context.Context) *protocol.Failure {
	if v == nil || !v.fenced(ctx) {
		return nil
	}
	return &protocol.Failure{Status: http.StatusBadGateway, Started: true, Reason: exchange.ErrLeaseOver.Error()}
}

// Accept makes a response the client's. What concerns its events belongs in package stream.
func (v *Visit) Accept(ctx context.Context, res *http.Response) {
	b := v.b
	x := v.x
	if res.Request.URL.Path == x.Info.ServerPath { // a continuation in another API is no prompt to warm with
		v.offerWarming(res)
	}
	// Monitoring and the probes of gates do not count for the server's share.
	forClient := v.placement != nil || v.attempt.Epoch != 0 || x.From.AsFallback || !x.FromGate()
	if forClient && !x.Info.SkipsEngine && (x.Role&(exchange.App|exchange.Relay) == 0 || x.From.Prefilled != "") {
		b.recent.Add()
	}
	if v.placement != nil && x.Info.RunsModel {
		v.measure(res)
	}
	x.Accept(ctx, v.attempt, x.Config.Node, res)
	if x.FromGate() && v.placement != nil && v.placement.WantsLoad {
		running, own, _ := b.loadFrom(x.SenderName())
		res.Header.Set(protocol.HeaderLoad, fmt.Sprint(running, own))
	}
	body := &leasedBody{
		ReadCloser: res.Body,
		v:          v,
		ctx:        ctx,
		showsWork:  x.Info.RunsModel && res.StatusCode < http.StatusMultipleChoices,
	}
	if socket, ok := res.Body.(io.Writer); ok {
		res.Body = leasedSocket{body, socket}
	} else {
		res.Body = body
	}
}

// End lets warming continue. v may be nil.
func (v *Visit) End() {
	if v != nil && v.resumeWarming != nil {
		v.resumeWarming()
		v.resumeWarming = nil
	}
}

// LeaseEnded reports whether the attempt's lease has ended. v may be nil.
func (v *Visit) LeaseEnded() bool {
	return v != nil && v.attempt.Epoch != 0 && !v.b.Holds(v.attempt.Epoch)
}

// fenced reports whether the attempt has permanently lost its lease. It blocks while the attempt is
// paused. Nothing is buffered meanwhile: TCP flow control holds the sender.
func (v *Visit) fenced(ctx context.Context) bool {
	if !v.LeaseEnded() || v.attempt.Kind() != attempts.Leased {
		return false
	}
	return !v.b.AwaitLease(ctx, v.attempt.Epoch)
}

// leasedBody ends a request or response body with the lease. Later input would reach a paused
// server, and later output may be from a replaced primary.
type leasedBody struct {
	io.ReadCloser
	v   *Visit
	ctx context.Context
	// showsWork is set if the engine produces the body.
	showsWork bool
}

func (l *leasedBody) Read(p []byte) (int, error) {
	n, err := l.ReadCloser.Read(p)
	if l.v.fenced(l.ctx) {
		return 0, exchange.ErrLeaseOver
	}
	if l.showsWork {
		l.v.b.noteProgress(p[:n])
	}
	return n, err
}

// leasedSocket does the same for both directions of a WebSocket.
type leasedSocket struct {
	*leasedBody
	socket io.Writer
}

func (l leasedSocket) Write(p []byte) (int, error) {
	if l.v.fenced(l.ctx) {
		return 0, exchange.ErrLeaseOver
	}
	return l.socket.Write(p)
}
