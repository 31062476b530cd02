// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/clientlimit"
	"github.com/hastate/hastate/gate/internal/reqinfo"
)

var (
	errLeaseOver = errors.New("the primary's lease expired")
	errDrained   = errors.New("switchover drain timeout exceeded")
	errReplaced  = errors.New("the primary changed while the request was in progress")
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
	result
}

// requestInfo is what the request line and headers say. It does not change after the first attempt starts.
type requestInfo struct {
	began time.Time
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
	// lost counts the servers in a row that failed with the request before any new output.
	lost int
	// held is how long the request has waited for a primary, and until is its deadline for that.
	held            time.Duration
	until           time.Time
	pause, cooldown time.Duration
	// fallback is set if a server without the lease may serve the request, and balanced if Route.Balance applies.
	fallback *fallbackState
	balanced *balanceState
}

// attemptState is the attempt in progress, which other goroutines may cancel.
type attemptState struct {
	at target
	// leave unregisters the attempt, and unwatch stops watching its context. Both may be nil.
	leave   func(*exchange)
	unwatch func() bool
	// answered is set once the response has begun.
	answered atomic.Bool
	// detached is set when a planned move lets the attempt finish without the lease.
	detached atomic.Bool
	// since is when this gate began to wait for another one, in Unix nanoseconds, or 0.
	since atomic.Int64
	// all cancels the whole exchange.
	all context.CancelCauseFunc

	// mu guards the fields below.
	mu sync.Mutex
	// try cancels the attempt, and cut is the first cause of that.
	try context.CancelCauseFunc
	cut error
	// stream is set if the response can outlive its attempt. The request's goroutine reads it without mu.
	stream *resumable
}

// result is who served a request, for logs, metrics and traces.
type result struct {
	node   string
	status int
	by     target
	spans  *spans
	sample *sample
}

type exchangeKey struct{}

// exchangeOf finds the exchange of a request that the reverse proxy sends.
func exchangeOf(ctx context.Context) *exchange { return ctx.Value(exchangeKey{}).(*exchange) }

// newExchange reads what a request says of itself. Its headers are those of a gate only if peer.
func newExchange(r *http.Request, s *Settings, peer bool) *exchange {
	x := &exchange{requestInfo: requestInfo{began: time.Now(), peer: peer, length: r.ContentLength, grpc: isGRPC(r)}}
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

// begin is the context of the next attempt. It ends with the exchange.
func (x *exchange) begin(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(ctx)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.try, x.cut = cancel, nil
	x.detached.Store(false)
	return ctx
}

// take makes the attempt that is under way the last one, unless it was cut, or its answer is a stream that
// others can continue.
func (x *exchange) take(s *resumable) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.cut == nil {
		x.answered.Store(true)
		x.stream = s
	}
	return x.cut
}

// maxLost is how often in a row a request may reach a server without a response. It may be what
// crashes them, and RFC 9110, section 9.2.2, advises against retrying a failed retry.
const maxLost = 2

// maxLosses is how many servers may be lost with one stream, however much each has added to it.
const maxLosses = 3

// cooldown is how long a request avoids a server that failed it. A crashing host may still accept
// connections for that long, and then reset them.
const cooldown = 500 * time.Millisecond

// again notes that a server was lost with a request, and reports whether another may get it.
func (x *exchange) again() bool {
	x.lost++
	x.pause = x.cooldown / 2 // hold doubles it
	return x.lost < maxLost && x.repeatable()
}

// cancel ends the attempt that is under way, and with it the exchange if its answer has begun and cannot be continued.
func (x *exchange) cancel(cause error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.cut == nil {
		x.cut = cause
	}
	if x.answered.Load() && x.stream == nil {
		x.all(cause)
	}
	if x.try != nil {
		x.try(cause)
	}
}

// end is the end of an attempt.
func (x *exchange) end() {
	x.spans.tried()
	if x.unwatch != nil {
		x.unwatch()
	}
	if x.leave != nil {
		x.leave(x)
		x.leave = nil
	}
	x.stop()
}

// stop ends the context of an attempt.
func (x *exchange) stop() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.try != nil {
		x.try(nil)
		x.try = nil
	}
}

// why is how the attempt was cut; nil: it was not.
func (x *exchange) why() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.cut
}

// survivesCut reports whether the response has not begun, or can be resumed.
func (x *exchange) survivesCut() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return !x.answered.Load() || x.stream != nil && !x.stream.exposed.Load()
}
