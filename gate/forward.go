// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// target is where an attempt goes: to the instance beside this node, or to the gate of another.
type target struct {
	beside *beside
	node   string
	// epoch under which it is the primary; 0: it is asked as a standby.
	epoch uint64
	// silent is Primary.Silent, and its gate has not answered since.
	silent bool
	// fallback is the kind of fallback target, or empty. With fallbackURL there is neither beside nor node.
	fallback string
}

// late reports whether the lease is over under which the instance beside this node was asked.
func (t target) late() bool { return t.beside != nil && t.epoch != 0 && !t.beside.Holds(t.epoch) }

// RoundTrip brings one request to the primary and returns its answer. It is what the reverse
// proxy sends its requests with.
func (g *Gate) RoundTrip(out *http.Request) (*http.Response, error) {
	x := exchangeOf(out.Context())
	if out.Body != nil {
		x.body = &body{src: out.Body, limit: g.cfg.Limits.KeptBody, total: g.keptBytesFor(x), budget: &g.kept}
	}
	res, err := g.reach(x, out)
	if err == nil && x.stream != nil {
		res.Body = g.continued(x, out, res.Body)
	}
	return res, err
}

// reach makes attempts until one is answered or no more may follow.
func (g *Gate) reach(x *exchange, out *http.Request) (*http.Response, error) {
	if !x.expects && out.ContentLength <= quickBody {
		x.body.ahead(out.ContentLength) // it is sent as a whole: until it is here no switchover has to wait for its client
	}
	for started := false; ; {
		t, f := g.choose(x)
		if f == nil {
			var res *http.Response
			if res, f = g.try(x, t, out); f == nil {
				return res, nil
			}
		}
		last := x.peer || f.final || f.started && t.fallback != fallbackURL && !x.again() // of a request by another gate that one decides
		started = started || f.started
		f.started = started // the client must also hear of an earlier attempt
		switch {
		case out.Context().Err() != nil:
			return nil, out.Context().Err()
		case x.slow.Load():
			return nil, errSlow
		case last:
			return nil, f
		case !x.body.again():
			f.reason += "; " + errNotKept.Error()
			return nil, f
		}
		x.retries++
		if !x.expects && x.resend == nil { // that body comes only when it is wanted
			x.body.ahead(out.ContentLength)
		}
		if err := g.hold(out.Context(), x, t, f); err != nil {
			return nil, err
		}
	}
}

// chooseRegular is choose without the fallback.
func (g *Gate) chooseRegular(x *exchange) (target, *failure) {
	if x.Standbys && x.retries == 0 {
		if t, ok := g.standby(x); ok || x.peer {
			return t, failureIf(!ok, "the model server of node "+g.cfg.Node+" is not ready")
		}
	}
	b, p := g.beside[x.Group], g.cfg.Cluster.Primary(x.Group)
	if b != nil {
		// An epoch that is newer than the lease's is known if it was granted to another: the lease is over, whatever
		// this node's clock says.
		epoch, ok := b.Lease()
		if ok && epoch >= p.Epoch && (!x.peer || x.epoch == epoch) {
			return target{beside: b, epoch: epoch}, nil
		}
	}
	switch {
	case x.peer:
		return target{}, failureIf(true, "node "+g.cfg.Node+" does not hold the epoch of the request")
	case x.named && !p.Exists && b == nil:
		return target{}, &failure{status: http.StatusNotFound, reason: "there is no such group: see hactl group list", final: true}
	case !p.Exists && b == nil: // it may be that of a cluster that has just begun
		return target{}, failureIf(true, "no node has a model server of this group (a request may name its group in X-HA-Group)")
	case p.Node == "" || p.Node == g.cfg.Node:
		return target{}, failureIf(true, "the group has no serving primary")
	}
	return target{node: p.Node, epoch: p.Epoch, silent: p.Silent && !g.knocks.answered(p.Node)}, nil
}

// standby picks the next ready standby.
func (g *Gate) standby(x *exchange) (target, bool) {
	b := g.beside[x.Group]
	if x.asFallback {
		return target{beside: b}, b.acceptsFallback()
	} else if x.peer {
		return target{beside: b}, b != nil && b.Ready()
	}
	nodes := g.cfg.Cluster.Standbys(x.Group)
	if len(nodes) == 0 {
		return target{}, false
	}
	node := nodes[g.turn.Add(1)%uint64(len(nodes))]
	if node == g.cfg.Node {
		return target{beside: b}, b != nil && b.Ready()
	}
	return target{node: node}, true
}

// try makes one attempt.
func (g *Gate) try(x *exchange, t target, out *http.Request) (*http.Response, *failure) {
	ctx := x.begin(out.Context())
	x.at = t
	if t.beside != nil && t.epoch != 0 {
		if !t.beside.enter(x, t.epoch) {
			x.end()
			return nil, failureIf(true, "the primary's lease has just expired")
		}
		x.leave = t.beside.leave
	} else if t.beside != nil && out.Method == http.MethodPost {
		x.leave = t.beside.yieldWarming()
	}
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
		t.judge(true)
	}
	x.spans.failed(f)
	x.end()
	return nil, f
}

// forward sends the request of an attempt to its target.
func (g *Gate) forward(ctx context.Context, x *exchange, t target, out *http.Request) (*http.Response, *failure) {
	if t.fallback == fallbackURL {
		x.spans.try(t.name(g.cfg.Node), 0, &http.Request{Method: out.Method, Header: http.Header{}}) // the URL gets no trace headers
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
	if resend := x.resend; resend != nil {
		req.ContentLength, req.TransferEncoding, req.Trailer = int64(len(resend)), nil, nil
		req.GetBody = func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(resend)), nil }
		req.Body, _ = req.GetBody() // it makes no errors
	} else if x.body != nil {
		var err error
		if req.Body, err = x.body.attempt(); err != nil {
			return nil, failureIf(true, err.Error())
		}
		// For what the transport itself sends again: that of which nothing was written.
		req.GetBody = x.body.attempt
	}
	req.Header.Set(headerGroup, x.Group)
	if t.epoch != 0 {
		req.Header.Set(headerEpoch, strconv.FormatUint(t.epoch, 10))
	}
	if t.beside != nil {
		req.URL.Host = t.beside.Address
		// Servers recognize a browser's same-origin request by comparing Origin with Host.
		_, origin, _ := strings.Cut(req.Header.Get("Origin"), "://")
		if x.rewriteHost || t.beside.RewriteHost && (origin == "" || origin != req.Host) {
			req.Host = t.beside.Address
		}
		return &req, nil
	}
	peer, ok := g.cfg.Cluster.Peer(t.node)
	if !ok {
		return nil, failureIf(true, "the gate of node "+t.node+" is not known: start it with --gate-listen")
	}
	req.URL.Host = t.node // the transport finds its address
	req.Header.Set(headerPass, peer.Pass)
	if t.fallback != "" {
		req.Header.Set(headerFallback, t.fallback)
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
	through, small := g.instances, g.near
	if t.beside == nil {
		through, small = g.peers, g.far
	}
	var way http.RoundTripper = through.http1
	if x.grpc {
		way = through.http2
	} else if !g.secure(t) && small.takes(req) {
		way = small
	}
	if t.beside == nil {
		defer x.since.Store(0)
		g.follow(x, t)
		if err := g.knock(req.Context(), x, t); err != nil {
			return nil, failed(err)
		}
		x.since.Store(time.Now().UnixNano())
	}
	res, err := way.RoundTrip(req)
	if err != nil {
		return nil, failed(err)
	}
	if outcome := res.Header.Get(headerOutcome); t.beside == nil && outcome != "" {
		_ = res.Body.Close() // there is none
		if strings.Contains(res.Header.Get(headerReason), unknownGate) && !res.Close {
			// It may be another node's gate, and release 0.1.0 keeps the connection open.
			g.peers.close()
			g.far.discard(func(l *line) bool { return l.host == t.node })
		}
		return nil, &failure{status: http.StatusBadGateway, started: outcome != notStarted, reason: res.Header.Get(headerReason)}
	}
	if code := res.StatusCode; code < http.StatusOK && (code != http.StatusSwitchingProtocols || req.Header.Get("Upgrade") == "") {
		_ = res.Body.Close()
		return nil, failed(errors.New("invalid status or unrequested protocol switch"))
	}
	if t.late() {
		// This host has slept since the lease was looked at, and nobody has cut the request yet.
		_ = res.Body.Close() // it may be anything
		return nil, &failure{status: http.StatusBadGateway, started: true, reason: errLeaseOver.Error()}
	}
	stream, f := g.streamOf(x, res)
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

// knock sees whether a gate of which nothing is heard answers, before it gets the request: what is sent counts as begun, and is not sent
// again. If it does not, the request waits for the next primary.
func (g *Gate) knock(ctx context.Context, x *exchange, t target) error {
	if t.fallback != "" {
		return g.probeStandby(ctx, t.node)
	} else if !t.silent {
		return nil
	}
	x.since.Store(1) // long ago: nothing was sent, so that a new primary ends the attempt at once
	return g.knocks.ask(ctx, t.node, g.far.probe)
}

// secure reports whether TLS is spoken on the way to a target. What is left in such a connection cannot be seen: only
// http.Transport, which reads all the time, can use it again.
func (g *Gate) secure(t target) bool {
	if t.beside != nil {
		return t.beside.TLS != nil
	}
	peer, _ := g.cfg.Cluster.Peer(t.node)
	return peer.Certificate != ""
}

// answered takes over an answer: no other attempt follows, unless it is a stream that others can continue.
// Whatever is to happen to its body on the way belongs here.
func (g *Gate) answered(ctx context.Context, x *exchange, t target, res *http.Response) *http.Response {
	api := streamAPIOf(x, res) // reads the request body, so it precedes settle
	g.offerWarming(x, t, res)  // so does this
	if x.stream == nil {
		x.body.settle()
	}
	x.goOn(res.StatusCode < http.StatusMultipleChoices) // a client that sees the answer first would never send the rest
	if x.grpc {
		// While HTTP/2 waits for more of a request it does not notice that it is cancelled, and it waits for
		// that in Close unless it is.
		body := res.Body
		x.unwatch = context.AfterFunc(ctx, func() { _ = body.Close() })
		res.Body = &cancelled{body, x}
	}
	epoch := strconv.FormatUint(t.epoch, 10)
	x.node, x.status, x.by = g.cfg.Node, res.StatusCode, t
	if t.beside == nil {
		x.node, epoch = t.name(g.cfg.Node), res.Header.Get(headerEpoch)
	}
	dropOurs(res.Header)
	dropOurs(res.Trailer)
	if t.epoch != 0 {
		res.Header.Set(headerEpoch, epoch)
	} else if t.fallback != "" {
		g.markFallback(x, t, res)
	}
	in := io.Reader(res.Body)
	if t.beside == nil {
		in = &watched{in, &x.since}
	} else {
		in = &leased{in, t, x.modelled && res.StatusCode < http.StatusMultipleChoices}
	}
	if both, ok := res.Body.(io.ReadWriteCloser); ok {
		res.Body = struct {
			io.Reader
			io.WriteCloser
		}{in, both}
		return res
	}
	if x.stream == nil {
		in = api.reportErrors(in, x)
	}
	res.Body = struct {
		io.Reader
		io.Closer
	}{in, res.Body}
	return res
}

// cancelled is a body whose request is over when it is closed.
type cancelled struct {
	io.ReadCloser
	x *exchange
}

func (c *cancelled) Close() error {
	c.x.stop()
	return c.ReadCloser.Close()
}

// watched notes since when a read waits for another node, in Unix nanoseconds; 0: none does.
type watched struct {
	io.Reader
	since *atomic.Int64
}

func (w *watched) Read(p []byte) (int, error) {
	w.since.Store(time.Now().UnixNano())
	defer w.since.Store(0)
	return w.Reader.Read(p)
}

// leased ends an answer of the instance beside this node with its lease: what comes later may be of a primary that was replaced.
type leased struct {
	io.Reader
	from target
	// modelled: it shows that the instance works.
	modelled bool
}

func (l *leased) Read(p []byte) (int, error) {
	n, err := l.Reader.Read(p)
	if l.from.late() {
		return 0, errLeaseOver
	}
	if l.modelled {
		l.from.beside.felt(p[:n])
	}
	return n, err
}

// failure is why a request got no answer of an instance.
type failure struct {
	status int
	// started: the instance may have done some of it.
	started bool
	// final: it is no use to wait.
	final  bool
	reason string
	cause  error
	// retryAfter is when a request that got 429 may succeed.
	retryAfter time.Duration
}

func (f *failure) Error() string { return f.reason }
func (f *failure) Unwrap() error { return f.cause }

// failureIf is one of a request that did not start, or nil.
func failureIf(yes bool, reason string) *failure {
	if !yes {
		return nil
	}
	return &failure{status: http.StatusServiceUnavailable, reason: reason}
}

// eventStream reports whether an answer is server-sent events that can be read on the way.
func eventStream(res *http.Response) bool {
	return strings.HasPrefix(res.Header.Get("Content-Type"), "text/event-stream") && res.ContentLength < 0 && res.Header.Get("Content-Encoding") == ""
}

// failed says what an error of a transport means. Only one of the connection being made proves that nothing was
// sent; the transport has repeated by itself what it knows to be unsent.
func failed(err error) *failure {
	f := &failure{status: http.StatusBadGateway, started: true, reason: "the connection to the primary was lost", cause: err}
	var op *net.OpError
	if errors.As(err, &op) && op.Op == "dial" {
		f.started, f.reason = false, "the primary cannot be reached"
	}
	return f
}
