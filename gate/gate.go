// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/gate/internal/aborts"
	"github.com/hastate/hastate/gate/internal/peers"
	"github.com/hastate/hastate/gate/internal/responses"
	"github.com/hastate/hastate/gate/internal/warm"
	"github.com/hastate/hastate/internal/base/retry"
)

// Gate forwards requests. It is an http.Handler; Run serves it.
type Gate struct {
	// responses is nil unless a route stores them.
	responses *responses.Store

	cfg     Config
	log     *slog.Logger
	pass    string
	local   map[string]*localServer
	pools   map[string]*pool
	proxy   *httputil.ReverseProxy
	server  *http.Server
	metrics *metrics
	warmer  *warm.Warmer
	// instances and peers carry requests to the local instances and to other gates.
	instances, peers transports
	// external carries requests to fallback URLs. urlWarning limits how often their failures are logged.
	external   *http.Transport
	urlWarning rate.Sometimes
	admission  admission
	crashes    crashGuard
	prefills   prefillProbes
	lookups    modelLookups
	// forcedUsage has a bool for each group that probeUsage has checked.
	forcedUsage sync.Map
	// guestDrains is how drains reach application gates.
	guestDrains guestDrains
	// healthChecks are those of side channels.
	healthChecks singleflight.Group
	// buffers are those that answers are copied with.
	buffers buffers

	// requests are under way, held of them wait; kept bytes of their bodies are in memory.
	requests, held, kept atomic.Int64
	// warmings counts the warming requests from other gates, which are not among requests.
	warmings atomic.Int64
	// holdMu serializes increments of held.
	holdMu sync.Mutex
	// turn is for standbys.
	turn atomic.Uint64

	// attempts are those that are running, and gates is what is known about the other gates.
	attempts   attemptTable
	gates      *peers.Set
	peerClient peerClient
	silences   silences

	// ending is set once it accepts no more connections, and full while it has as many as it may.
	// retiring is set once a new process has taken over.
	ending, full, retiring atomic.Bool

	// mu guards all below.
	mu sync.Mutex
	// clients are the connections of clients; nil: nobody takes any yet.
	clients *limited
	// roles is closed, and replaced, when the role of a local instance changes.
	roles chan struct{}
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
		cfg: cfg, log: cfg.Logger, pass: rand.Text(), local: map[string]*localServer{},
		roles: make(chan struct{}),
	}
	for _, in := range cfg.Instances {
		g.local[in.Group] = &localServer{Instance: in, attempts: &g.attempts, aborts: aborts.New(in.Kind), capacityWanted: make(chan struct{}, 1), slots: newSlots(in)}
	}
	g.admission, g.external, g.urlWarning.Interval = newAdmission(&g.cfg.Settings), newURLTransport(), warnEvery
	g.prefills.byKey = map[prefillKey]*prefillProbe{}
	var err error
	if g.responses, err = openResponses(&g.cfg); err != nil {
		return nil, err
	}
	g.warmer, g.crashes.g = g.newWarmer(), g
	g.instances, g.peers = instanceTransports(cfg.Instances), peerTransports(&g.cfg, &g.silences)
	g.peerClient = peerClient{&g.cfg, g.peers.http1}
	g.gates = peers.New(peers.Transport{Probe: g.peerClient.probe, Report: g.peerClient.report})
	g.pools = newPools(&g.cfg, g.local, g.gates)
	if g.metrics = newMetrics(g); cfg.Traffic != nil {
		cfg.Traffic.SetLoad(groupLoads{g.pools, g.local}.list)
	}
	errorLog := slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug)
	g.proxy = &httputil.ReverseProxy{
		Transport: g, Rewrite: g.rewrite, ErrorHandler: g.fail, ModifyResponse: sameEnd, ErrorLog: errorLog, BufferPool: &g.buffers,
		FlushInterval: headersWithin,
	}
	g.server = newServer(g, &g.cfg.Settings, errorLog)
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

// rolesChanged is closed at the next change of a local instance's role.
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
	l, clients.address = clients, g.cfg.VirtualAddress
	g.mu.Lock()
	g.clients = clients
	g.mu.Unlock()
	wait.Go(func() { g.warmer.Run(ctx) })
	wait.Go(func() {
		every(ctx, slowWatch, func() { g.checkConnections(time.Now(), clients) })
		_ = g.server.Close()
	})
	wait.Go(func() { newWatcher(g).run(ctx) })
	wait.Go(func() { g.cfg.VirtualAddress.Run(ctx, g.sendClients) })
	wait.Go(func() { g.reloadKeys(ctx) })
	for _, b := range g.local {
		wait.Go(func() { g.watchCapacity(ctx, b) })
		wait.Go(func() { b.probeLoad(ctx, g.instances.http1) })
	}
	g.server.BaseContext = func(net.Listener) context.Context { return ctx } // connections that were taken over, too
	defer g.instances.close()
	defer g.peers.close()
	defer g.gates.Close()
	defer g.external.CloseIdleConnections()
	defer g.prefills.close()
	defer g.crashes.updates.Wait()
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
	_ = awaitNone(soon, func() int64 { return g.requests.Load() + g.warmings.Load() }) // their connections were closed: it takes moments
	return nil
}

// checkConnections closes connections to lost hosts, and idle ones of clients if there are too many.
func (g *Gate) checkConnections(now time.Time, clients *limited) {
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
func (g *Gate) last(x *exchange) bool {
	return g.ending.Load() || !x.peer && (g.full.Load() || g.cfg.VirtualAddress.Releasing())
}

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
		g.awaitLastCall(ctx, clients)
	}
	// net/http does not wait for connections that were taken over, such as WebSockets.
	if err := errors.Join(g.server.Shutdown(ctx), awaitNone(ctx, g.requests.Load)); err != nil {
		return fmt.Errorf("wait for the gate's requests to finish: %w", err)
	}
	return nil
}

// awaitLastCall waits until the clients have closed their connections, or the last call is over. In a reload, that counts from the
// end of the last request: a response that began earlier has promised its client that the connection stays open.
func (g *Gate) awaitLastCall(ctx context.Context, clients *limited) {
	since := time.Now()
	_ = retry.Poll(ctx, 5*time.Millisecond, func() bool {
		if g.retiring.Load() && g.requests.Load() > 0 {
			since = time.Now()
		}
		return len(clients.slots) == 0 || time.Since(since) >= cmp.Or(g.cfg.lastCall, lastCall)
	})
}
