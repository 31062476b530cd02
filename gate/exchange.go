// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

// exchange is one request and its response. Each part belongs to one stage of ServeHTTP.
type exchange struct {
	// Route is the request's route. For a request from another gate, only what its headers say is set.
	Route
	requestInfo
	clientState
	retryState
	attemptState
	resumeState
	streamState
	raceState
	tokenState
	result
}

// requestInfo is what the request line and headers say. It does not change after the first attempt starts.
type requestInfo struct {
	began time.Time
	// id is in each attempt and log line. bodyDigest is empty unless the crashGuard tracks the request.
	id, bodyDigest string
	// byModel are the routes among which the request's model decides, or nil.
	byModel []Route
	// named is set if the client chose the group.
	named bool
	grpc  bool
	// idempotent is set if the request may run twice.
	idempotent bool
	reqinfo.Info
	// length is the declared length of the body, or -1.
	length int64
	// mayDetach is set if the request may finish on a former primary. origin is from headerOrigin.
	mayDetach bool
	origin    string
	// peer is set if another gate sent the request, under epoch (0 for a standby) or as a fallback.
	peer, asFallback bool
	epoch            uint64
	// guest is set if an application gate sent the request. So is peer, unless it has asked for a relay.
	guest *guest
	// peerResends is set if that gate would send the request to another server.
	peerResends bool
	// rewriteHost is set if either gate has Settings.RewriteHost, or the client named no host.
	rewriteHost bool
}

// clientState is the client's side of an exchange: its connection, upload and limits.
type clientState struct {
	bodyState
	// expects is set if the client waits for 100 Continue. tell, if not nil, sends that.
	expects bool
	tell    func()
	told    sync.Once
	// uploads is set for an HTTP/1 request with a body.
	uploads bool
	// conn is nil unless Run serves the request over HTTP/1.
	conn *admitted
	// keyName is the name of the client's key in Settings.APIKeys, or empty.
	keyName string
	// client is set on a route with ClientLimits once the request is admitted.
	client *clientlimit.Client
	// slow is set when the client has timed out.
	slow atomic.Bool
}

// retryState is what the retry loop remembers between attempts.
type retryState struct {
	retries int
	// A second attempt uses the budget and the story of its owner: see exchange.request.
	budget attempts.Budget
	story  story
	// held is how long the request has waited for a primary.
	held            time.Duration
	pause, cooldown time.Duration
	// queued is how long it has waited for a place in a full pool.
	queued time.Duration
	// fallback is set if a server without the lease may serve the request, and balanced if Route.Balance applies.
	fallback *fallbackState
	balanced *balanceState
	refusals refusals
}

// attemptState is the attempt in progress, which events may cancel.
type attemptState struct {
	at           target
	table        *attemptTable
	attemptBegan time.Time
	// noted is set once the story has its failure.
	noted bool
	// aloneSince is localServer.entered at its start, or 0 unless it was the only attempt there.
	aloneSince uint64
	// out is the request that each attempt starts from.
	out *http.Request
	// place is the attempt's in its pool. firstAttempt saves an allocation.
	place        place
	firstAttempt liveAttempt
	// resumeWarming undoes the attempt's suspension of warming, and unwatch stops watching its context. Both may be nil.
	resumeWarming func()
	unwatch       func() bool
	// answered is set once the response has begun.
	answered atomic.Bool
	// all cancels the whole exchange.
	all context.CancelCauseFunc

	// mu guards the fields below. The request's goroutine reads them without it.
	mu sync.Mutex
	// attempt is the latest one, or nil.
	attempt *liveAttempt
	// lastTry is set if the loss of the attempt's server would use up the request's retries.
	lastTry bool
	// stream is set if the response can outlive its attempt.
	stream *resumable
}

// result is who served a request, for logs, metrics and traces.
type result struct {
	node   string
	status int
	by     target
	spans  *spans
	sample *sample
	// badInput is set if the local server's last response was a 5xx that the request has caused.
	badInput atomic.Bool
	// turnedAway is set at an application gate if the response is a member's refusal of its client.
	turnedAway bool
}

type exchangeKey struct{}

// exchangeOf finds the exchange of a request that the reverse proxy sends.
func exchangeOf(ctx context.Context) *exchange { return ctx.Value(exchangeKey{}).(*exchange) }

// newExchange reads what a request says of itself. Its headers are those of a gate only if peer.
func newExchange(r *http.Request, s *Settings, peer bool) *exchange {
	x := &exchange{requestInfo: requestInfo{began: time.Now(), id: requestID(r.Header), peer: peer, length: r.ContentLength, grpc: isGRPC(r)}}
	x.expects = r.ProtoAtLeast(1, 1) && r.Header.Get("Expect") != ""
	if r.ProtoMajor == 1 {
		x.uploads = r.ContentLength != 0
		x.conn, _ = r.Context().Value(connKey{}).(*admitted)
	}
	switch r.Method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace, http.MethodPut, http.MethodDelete:
		x.idempotent = !x.grpc && r.Header.Get("Upgrade") == ""
	default:
		x.idempotent = r.Header.Get("Idempotency-Key") != "" || r.Header.Get("X-Idempotency-Key") != ""
	}
	x.rewriteHost = s.RewriteHost || r.Host == "" || peer && r.Header.Get(headerRewriteHost) != ""
	if peer {
		x.Group = r.Header.Get(headerGroup)
		x.epoch, _ = strconv.ParseUint(r.Header.Get(headerEpoch), 10, 64)
		x.Standbys, x.asFallback = x.epoch == 0, r.Header.Get(headerFallback) != ""
		x.Warm, x.mayDetach = r.Header.Get(headerWarm) != "", r.Header.Get(headerDetach) != ""
		x.Info, x.origin = x.describe(r), r.Header.Get(headerOrigin)
		x.acceptBalanced(r)
		x.peerResends = (x.origin != "" || x.balanced != nil) && r.Header.Get(headerLastTry) == ""
		return x
	}
	if s.IgnoreGroupHeader {
		r.Header.Del(headerGroup)
	}
	x.Route, x.byModel = s.route(r.Header.Get(headerGroup), r.Host, r.URL.Path)
	x.Info, x.named = x.describe(r), r.Header.Get(headerGroup) != ""
	return x
}

// isGRPC reports whether a request is gRPC, which needs HTTP/2. gRPC-Web is ordinary HTTP.
func isGRPC(r *http.Request) bool {
	rest, ok := strings.CutPrefix(r.Header.Get("Content-Type"), "application/grpc")
	return ok && r.ProtoMajor == 2 && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// goOn tells a client that waits for it to send the body, or that this is never to be done. The first call counts.
func (x *exchange) goOn(yes bool) {
	if x.tell != nil {
		x.told.Do(func() {
			if yes {
				x.tell()
			}
		})
	}
}

// begin starts the next attempt, and returns its context.
func (x *exchange) begin(ctx context.Context, table *attemptTable, t target) context.Context {
	a := &x.firstAttempt
	if p := x.prefetched; p != nil {
		a, ctx = p.attempt, p.ctx
	} else {
		if x.attempt != nil {
			a = new(liveAttempt)
		}
		a.Request, a.Server, a.Epoch = x.request(), attempts.Server{Group: x.Group, Node: t.node}, t.epoch
		a.Slot, a.Failover.Lost = x.needsSlot(), t.silent
		ctx = a.Start(ctx, t.kind())
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.attempt, x.table, x.at, x.attemptBegan, x.noted = a, table, t, time.Now(), false
	x.lastTry = x.allowance().LastTry(x.balanced != nil)
	return ctx
}

// take accepts the response of the current attempt, unless that was canceled. s is the stream that
// the response starts or continues. If it is nil, no other attempt can follow.
func (x *exchange) take(s *resumable) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	err := x.attempt.Cause()
	if err == nil {
		x.answered.Store(true)
	}
	if err == nil && x.stream != s { // a continuation writes nothing: the request's goroutine may be reading the field
		x.stream = s
	}
	return err
}

// end ends the current attempt, if there is one.
func (x *exchange) end() {
	x.spans.tried()
	if x.unwatch != nil {
		x.unwatch()
	}
	if x.resumeWarming != nil {
		x.resumeWarming()
		x.resumeWarming = nil
	}
	if x.attempt != nil {
		x.mu.Lock() // newRival reads the request's state while its attempt is active
		x.attempt.End()
		x.mu.Unlock()
		x.table.Remove(x.attempt)
	}
	x.discardPrefetched()
	if p := x.place; p.pool != nil {
		x.place = place{}
		p.pool.release(p.node, p.responded)
	}
}

// why returns the cause with which an event canceled the latest attempt, or nil.
func (x *exchange) why() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.attempt == nil {
		return nil
	}
	return x.attempt.Cause()
}
