// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http/httpguts"
	"golang.org/x/time/rate"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/warm"
	"github.com/hastate/hastate/internal/base/retry"
)

// Gate forwards requests. It is an http.Handler; Run serves it.
type Gate struct {
	cfg     Config
	log     *slog.Logger
	pass    string
	beside  map[string]*beside
	proxy   *httputil.ReverseProxy
	server  *http.Server
	metrics *metrics
	warmer  *warm.Warmer
	// instances and peers carry requests to instances beside this node and to other gates.
	instances, peers transports
	// near and far carry small ones there.
	near, far *quick
	// external carries requests to fallback URLs. urlWarning limits how often their failures are logged.
	external   *http.Transport
	urlWarning rate.Sometimes
	admission  admission
	// buffers are those that answers are copied with.
	buffers buffers

	// requests are under way, held of them wait; kept bytes of their bodies are in memory.
	requests, held, kept atomic.Int64
	// turn is for standbys.
	turn atomic.Uint64

	knocks knocks
	// quickKnocks are the probes for fallbacks, which have short timeouts.
	quickKnocks knocks
	silences    silences

	// ending: it takes no more connections. full: it has all that it may have.
	ending, full atomic.Bool

	// mu guards all below.
	mu sync.Mutex
	// clients are the connections of clients; nil: nobody takes any yet.
	clients *limited
	// roles is closed, and replaced, when a role beside this node changes.
	roles chan struct{}
	// remote are the requests that other gates work on.
	remote map[*exchange]remote
}

// headersWithin is how long net/http may keep the headers of an answer back, to send them together with its body.
const headersWithin = 10 * time.Millisecond

// New checks the configuration; it does no I/O.
func New(cfg Config) (*Gate, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	if cfg.Node == "" || cfg.Cluster == nil {
		return nil, fmt.Errorf("%w: a gate needs a node ID and a view of the cluster", hastate.ErrInvalid)
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	cfg.Limits, cfg.Group = cfg.Limits.withDefaults(), groupOf(cfg)
	g := &Gate{
		cfg: cfg, log: cfg.Logger, pass: rand.Text(), beside: map[string]*beside{},
		roles: make(chan struct{}), remote: map[*exchange]remote{},
	}
	for _, in := range cfg.Instances {
		g.beside[in.Group] = &beside{Instance: in, running: map[*exchange]bool{}}
	}
	g.admission, g.external, g.urlWarning.Interval = newAdmission(&g.cfg.Settings), newURLTransport(), warnEvery
	g.warmer = g.newWarmer()
	g.metrics = newMetrics(g)
	g.instances, g.peers = g.instanceTransports(), g.peerTransports()
	errorLog := slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug)
	g.proxy = &httputil.ReverseProxy{
		Transport: g, Rewrite: g.rewrite, ErrorHandler: g.fail, ModifyResponse: sameEnd, ErrorLog: errorLog, BufferPool: &g.buffers,
		FlushInterval: headersWithin,
	}
	g.server = g.newServer(errorLog)
	g.near, g.far = newQuick(instanceIdle, g.dialInstance("http/1.1")), newQuick(peerIdle, g.dialPeer("http/1.1", unconfirmed))
	return g, nil
}

// Pass is what other gates must show to be taken for one. It is for the members of the cluster only.
func (g *Gate) Pass() string { return g.pass }

// Certificate is the SHA-256 of the certificate that is served, empty if none is.
func (g *Gate) Certificate() string {
	if g.cfg.TLS == nil {
		return ""
	}
	sum := sha256.Sum256(g.cfg.TLS.Certificates[0].Certificate[0])
	return string(sum[:])
}

// ServeHTTP implements http.Handler.
func (g *Gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if g.serveWarming(w, r) {
		return
	}
	pass := r.Header.Get(headerPass)
	x := newExchange(r, &g.cfg.Settings, pass != "")
	x.spans = beginSpans(g.cfg.Tracer, r, x)
	client, whole := r.Context(), false
	ctx, cancel := context.WithCancelCause(context.WithValue(client, exchangeKey{}, x))
	x.all, x.dying = cancel, cmp.Or(g.cfg.dying, dying)
	r = r.WithContext(ctx)
	reply := newReply(w, r, g)
	if r.ProtoMajor == 1 {
		_ = reply.control.SetWriteDeadline(time.Time{}) // of the request before, see done
	}
	g.requests.Add(1)
	defer func() { g.done(x, r, reply, !whole && client.Err() == nil) }()
	f := g.refuse(r, pass)
	if f == nil {
		f = g.admit(x, r)
	}
	if f != nil {
		g.fail(reply, r, f)
		whole = true
		return
	}
	if r.ContentLength != 0 && r.Body != nil {
		r.Body = newUpload(r, reply.control, x, g.cfg.Limits.Slow)
		if r.ProtoMajor == 1 && x.expects {
			x.tell = func() { w.WriteHeader(http.StatusContinue) }
		}
	}
	g.proxy.ServeHTTP(reply, r) // it panics if the answer breaks off
	whole = true
}

// ownAPI is in the path of each call of hastate's services: an instance would obey them. What is before it may be stripped.
const ownAPI = "/hastate.v1."

// unknownGate is in the reason for refusing a wrong pass, in every release.
const unknownGate = "does not know this gate"

// fromGate reports whether a request carries this gate's pass.
func (g *Gate) fromGate(r *http.Request) bool {
	return subtle.ConstantTimeCompare([]byte(r.Header.Get(headerPass)), []byte(g.pass)) == 1
}

// refuse says why a request is not even looked at.
func (g *Gate) refuse(r *http.Request, pass string) *failure {
	if up := r.Header.Get("Upgrade"); up != "" && (!strings.EqualFold(up, "websocket") || !r.ProtoAtLeast(1, 1)) {
		// A server may ignore the wish. One that became h2c would carry requests past this gate.
		r.Header.Del("Upgrade")
	}
	switch {
	case pass != "" && !g.fromGate(r):
		return failureIf(true, "node "+g.cfg.Node+" "+unknownGate+": it was restarted, or the request is not from a cluster member")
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
	g.cfg.forwarded(p.In, p.Out.Header, x.peer)
	p.Out.Header.Del("Expect") // the client is told to go on when its body is read
	dropReserved(p.In.Trailer) // the announced names; upload.Read drops the values
	p.Out.Trailer = p.In.Trailer
	p.Out.URL.Opaque, p.Out.URL.RawQuery = "", p.In.URL.RawQuery // the reverse proxy drops what it cannot parse
	if x.StripPath {
		strip(p.Out.URL, x.Path)
	}
	keepPath(p.Out.URL)
}

// done ends an exchange, however it went. broken: the client waits for the rest of its answer.
func (g *Gate) done(x *exchange, r *http.Request, w *reply, broken bool) {
	x.end()
	x.body.settle()
	x.all(nil)
	defer g.requests.Add(-1)
	if x.client != nil {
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
	g.metrics.count(x, code, w.firstByte, broken)
	x.spans.end(x, code, broken)
	x.judge(w.Header(), broken)
	if g.cfg.AccessLog {
		logAccess(g.log, x, r, code, w.bytes, broken)
	}
}

// rolesChanged is closed at the next change of a role beside this node.
func (g *Gate) rolesChanged() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.roles
}

// Run serves until ctx ends; then it cuts what still runs and waits for it.
func (g *Gate) Run(ctx context.Context, l net.Listener) error {
	var wait sync.WaitGroup
	defer wait.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	clients := newLimited(l, cmp.Or(g.cfg.connections, maxConnections()))
	l = clients
	g.mu.Lock()
	g.clients = clients
	g.mu.Unlock()
	wait.Go(func() { g.warmer.Run(ctx) })
	wait.Go(func() {
		every(ctx, followed/4, func() { g.tick(time.Now(), clients) })
		_ = g.server.Close()
	})
	wait.Go(func() { g.watchFallbacks(ctx) })
	g.server.BaseContext = func(net.Listener) context.Context { return ctx } // connections that were taken over, too
	defer g.instances.close()
	defer g.peers.close()
	defer g.near.close()
	defer g.far.close()
	defer g.external.CloseIdleConnections()
	serve := g.server.Serve
	if g.cfg.TLS != nil {
		serve = func(l net.Listener) error { return g.server.ServeTLS(l, "", "") }
	}
	if err := serve(l); !errors.Is(err, http.ErrServerClosed) && !g.ending.Load() {
		return fmt.Errorf("serve the gate: %w", err)
	}
	<-ctx.Done() // Shutdown lets running requests finish
	soon, end := context.WithTimeout(context.WithoutCancel(ctx), dialTimeout)
	defer end()
	_ = awaitNone(soon, g.requests.Load) // their connections were closed: it takes moments
	return nil
}

// tick does what is due now and then.
func (g *Gate) tick(now time.Time, clients *limited) {
	g.abandon(now)
	for _, b := range g.beside {
		b.forgetCut()
	}
	g.near.expire(now)
	g.far.expire(now)
	if now.Sub(g.silences.looked) > unconfirmed/4 {
		g.silences.looked = now
		g.silences.look(unconfirmed)
	}
	crowded := clients.crowded()
	g.full.Store(clients.full())
	if crowded {
		clients.rest()
		if now.Sub(clients.warned) > warnEvery {
			clients.warned = now
			g.log.Warn("the gate is near its connection limit; closing idle connections", "limit", cap(clients.slots))
		}
	}
}

// last reports whether an answer is the last one on its connection, so that another client gets that. Other gates keep theirs.
func (g *Gate) last(x *exchange) bool { return g.ending.Load() || g.full.Load() && !x.peer }

// awaitNone waits until count returns 0, or ctx ends.
func awaitNone(ctx context.Context, count func() int64) error {
	return retry.Poll(ctx, time.Millisecond, func() bool { return count() <= 0 })
}

// lastCall is for how long connections without a request stay open when the gate ends. Clients that ask again and again have their next
// request on its way at any moment, and it would be lost. So they are told with an answer first.
const lastCall = 250 * time.Millisecond

// Shutdown takes no more connections and waits until all requests have ended, or ctx has.
func (g *Gate) Shutdown(ctx context.Context) error {
	g.ending.Store(true)
	g.mu.Lock()
	clients := g.clients
	g.mu.Unlock()
	if clients != nil {
		if err := clients.Close(); err != nil {
			g.log.Warn("failed to close the gate's listener", "error", err)
		}
		soon, cancel := context.WithTimeout(ctx, cmp.Or(g.cfg.lastCall, lastCall))
		defer cancel()
		_ = awaitNone(soon, func() int64 { return int64(len(clients.slots)) }) // the rest is closed below
	}
	// net/http does not wait for connections that were taken over, such as WebSockets.
	if err := errors.Join(g.server.Shutdown(ctx), awaitNone(ctx, g.requests.Load)); err != nil {
		return fmt.Errorf("wait for the gate's requests to finish: %w", err)
	}
	return nil
}
