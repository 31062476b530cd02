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
	"github.com/hastate/hastate/gate/resume"
)

var (
	errLeaseOver = errors.New("the primary's lease expired")
	errDrained   = errors.New("switchover drain timeout exceeded")
	errReplaced  = errors.New("the primary changed while the request was in progress")
)

// exchange is one request and its answer.
type exchange struct {
	// Route says what group it is for. That of another gate's request has only that.
	Route
	// named: the client has chosen the group.
	named bool
	grpc  bool
	// idempotent: to do it twice is as good as once.
	idempotent bool
	// modelled: a model has to work for its answer.
	modelled bool
	// peer: another gate sends it, under epoch; 0: to a standby.
	peer  bool
	epoch uint64
	// rewriteHost: this gate, or the one that sent the request, has Settings.RewriteHost, or the client named no host.
	rewriteHost bool
	// expects: the body comes only when somebody reads it.
	expects bool
	body    *body
	// uploads: it is an HTTP/1 request with a body. conn is the client's connection; nil unless Run serves it over HTTP/1.
	uploads bool
	conn    *admitted

	// client is set on a route with ClientLimits once the request is admitted.
	client *clientlimit.Client
	// fallback is set if the request may use Route.Fallback. asFallback: another gate sends it as a fallback.
	fallback   *fallbackState
	asFallback bool

	// completion: it may be asked for anew, as Route.Resume says. lost is how many servers in a row were lost with
	// it without a word for the client.
	completion bool
	lost       int
	// losses is how many were lost with its stream in all.
	losses int
	// at is where the newest attempt went.
	at target
	// resend is the body of later attempts at a stream; nil: that is body.
	resend []byte
	// refused is why its stream cannot be continued; empty: it can, or need not be.
	refused string

	began time.Time
	// held is how long it has waited for a primary, until when it may.
	held         time.Duration
	until        time.Time
	pause, dying time.Duration
	retries      int
	// node has answered, with status, when it was asked as by.
	node   string
	status int
	spans  *spans
	by     target
	// leave takes it out of those that run at an instance, or at other gates; nil: it is in neither.
	leave func(*exchange)
	// tell has a client that waits for it send the body; nil: it waits for nothing.
	tell func()
	told sync.Once
	// unwatch ends the watch for the end of the context; nil: there is none.
	unwatch func() bool
	// slow: the client sends or takes nothing.
	slow atomic.Bool
	// answered: its answer has begun.
	answered atomic.Bool

	// since is when this gate began to wait for another one, in Unix nanoseconds, 0 if it does not.
	since atomic.Int64

	// all ends the exchange.
	all context.CancelCauseFunc
	// mu guards all below.
	mu sync.Mutex
	// try ends the attempt that is under way, cut is why that was first done.
	try context.CancelCauseFunc
	cut error
	// stream is an answer that goes on at another primary; nil: it ends with its attempt. Only cancel reads it in another
	// goroutine.
	stream *resume.Stream
}

type exchangeKey struct{}

// exchangeOf finds the exchange of a request that the reverse proxy sends.
func exchangeOf(ctx context.Context) *exchange { return ctx.Value(exchangeKey{}).(*exchange) }

// newExchange reads what a request says of itself. Its headers are those of a gate only if peer.
func newExchange(r *http.Request, s *Settings, peer bool) *exchange {
	x := &exchange{
		began: time.Now(), peer: peer, modelled: modelled(r.Method, r.URL.Path), grpc: isGRPC(r),
		expects: r.ProtoAtLeast(1, 1) && r.Header.Get("Expect") != "",
	}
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
		x.Warm = r.Header.Get(headerWarm) != ""
		return x
	}
	if s.IgnoreGroupHeader {
		r.Header.Del(headerGroup)
	}
	x.Route = s.route(r.Header.Get(headerGroup), r.Host, r.URL.Path)
	x.completion = x.Resume != resume.Off && r.Method == http.MethodPost && resume.Completion(r.URL.Path)
	x.named = r.Header.Get(headerGroup) != ""
	if x.Fallback != nil {
		x.allowFallback(r)
	}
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
	return ctx
}

// take makes the attempt that is under way the last one, unless it was cut, or its answer is a stream that
// others can continue.
func (x *exchange) take(s *resume.Stream) error {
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

// dying is how long a host that is lost may take connections yet, and break them. Nothing is sent there again before.
const dying = 500 * time.Millisecond

// again notes that a server was lost with a request, and reports whether another may get it.
func (x *exchange) again() bool {
	x.lost++
	x.pause = x.dying / 2 // hold doubles it
	return (x.completion || x.idempotent) && x.lost < maxLost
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
