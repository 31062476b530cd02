// SPDX-License-Identifier: Apache-2.0

package proxy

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
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jobs"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/responses"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/gate/upstream"
	"github.com/hastate/hastate/internal/gate/warm"
	"github.com/hastate/hastate/internal/status/problem"
)

// Gate forwards requests. It is an http.Handler; Run serves it.
type Gate struct {
	cfg Config
	log *slog.Logger
	// keptBytesIsSet is false if Limits.KeptBytes is the default for this process's memory.
	keptBytesIsSet bool
	// pass is the secret by which this gate recognizes the gates of other members.
	pass string
	// appPasses are derived from pass.
	appPasses appPasses

	// client is the half that chooses a server for a client's request, and retries it.
	client *clientside.Gate
	// server is the half in front of the local model servers.
	server *serverside.Gate
	// shared has the settings and the state that both halves use.
	shared *exchange.Config

	// front serves the gate's port. The gates of an AppGate share one.
	front *downstream.Server
	// proxy copies requests and responses. Its transport is Gate.RoundTrip.
	proxy     *httputil.ReverseProxy
	metrics   *metrics
	admission admission
	own       *ownPaths
	lookups   modelLookups
	// spool has the bodies that do not fit in memory. The gates of an AppGate share one.
	spool *buffer.Spool
	// responses is nil unless a route stores responses at this gate.
	responses *responses.Store
	// requests counts those in progress, without calls of protocol.Endpoints.
	requests atomic.Int64
	// lastShed is nil until a request is shed.
	lastShed atomic.Pointer[encodedRefusal]
	// lastJob has, by group, the time.Time of the last request about a job.
	lastJob sync.Map
}

// New checks the configuration and returns a gate. It does no I/O.
func New(cfg Config) (*Gate, error) {
	if cfg.Node == "" || cfg.Cluster == nil {
		err := cfg.Validate() // an error in the settings is reported first
		if err == nil {
			err = errors.New("a gate needs a node ID and a view of the cluster")
		}
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}

	g, err := assemble(cfg, &routing.View{Live: cfg.Live})
	if err != nil {
		return nil, err
	}
	g.front = newFront(g, &g.cfg, g.requests.Load)

	if rig, ok := cfg.Cluster.(testRig); ok {
		rig.Assembled(g.shared, g.client, g.server)
	}
	return g, nil
}

// testRig is the Cluster of package gatetest. It receives the parts of a new gate, because the
// tests of the halves are outside this package.
type testRig interface {
	Assembled(shared *exchange.Config, client *clientside.Gate, server *serverside.Gate)
}

// assemble builds a gate without its HTTP server, front.
func assemble(cfg Config, view *routing.View) (*Gate, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}

	// Fill in the defaults.
	holdTimeIsSet := cfg.Limits.HoldTime != 0
	keptBytesIsSet := cfg.Limits.KeptBytes != 0
	cfg.Limits = cfg.Limits.withDefaults()
	cfg.Group = groupOf(cfg)
	cfg.Logger = loggerOrDiscard(cfg.Logger)

	g := &Gate{cfg: cfg, log: cfg.Logger, pass: rand.Text(), shared: newShared(&cfg, view)}
	g.shared.Limits.HoldTimeIsSet = holdTimeIsSet
	g.keptBytesIsSet = keptBytesIsSet
	g.shared.Jobs = jobs.New(cfg.SpoolDir, cfg.Logger)
	g.spool = &buffer.Spool{Fallback: cfg.SpoolDir}
	if cfg.app != nil {
		g.spool = &cfg.app.spool
	}
	store, err := openResponses(&g.cfg)
	if err != nil {
		return nil, err
	}
	g.responses = store

	// Build the halves, and then the metrics and the status that read them.
	g.server = serverside.New(g.shared, cfg.Instances, warmingLimits(&cfg), g.overloaded)
	g.client = clientside.New(g.shared, g.server, cfg.app.members)
	g.admission = newAdmission(&g.cfg.Settings)
	g.own = newOwnPaths(&g.cfg.Settings)
	g.metrics = newMetrics(g)
	if cfg.Traffic != nil {
		cfg.Traffic.SetLoad(g.loads)
	}

	g.appPasses.secret = g.pass
	g.proxy = &httputil.ReverseProxy{
		Transport:      g,
		Rewrite:        g.rewrite,
		ErrorHandler:   g.fail,
		ModifyResponse: keepUnframed,
		BufferPool:     new(buffer.CopyPool),
		ErrorLog:       slog.NewLogLogger(cfg.Logger.Handler(), slog.LevelDebug),
		FlushInterval:  10 * time.Millisecond, // how long headers may wait to be sent together with the body
	}
	return g, nil
}

func loggerOrDiscard(logger *slog.Logger) *slog.Logger {
	if logger == nil {
		return slog.New(slog.DiscardHandler)
	}
	return logger
}

// newShared returns what both halves use. cfg has its defaults.
func newShared(cfg *Config, view *routing.View) *exchange.Config {
	shared := &exchange.Config{
		Node:           cfg.Node,
		Cluster:        view,
		Peers:          upstream.NewPeers(cfg.Node, view),
		Log:            cfg.Logger,
		Traffic:        cmp.Or(cfg.Traffic, new(traffic.Meter)),
		TrustedProxies: cfg.TrustedProxies,
		Limits: exchange.Limits{
			Held:      cfg.Limits.Held,
			HoldTime:  cfg.Limits.HoldTime,
			KeptBytes: cfg.Limits.KeptBytes,
			KeptBody:  cfg.Limits.KeptBody,
		},
		StreamText: cfg.StreamText,
		HasKeys:    cfg.APIKeys != nil,
		IsApp:      cfg.app != nil,
		Cooldown:   clientside.Cooldown,
	}
	for _, route := range cfg.allRoutes() {
		shared.Routes = append(shared.Routes, route.policy())
	}
	return shared
}

// warmingLimits converts Settings.Warming. By default, waiting prompts may use at most a quarter of
// the gate's buffer.
func warmingLimits(cfg *Config) warm.Limits {
	defaultQueueBytes := min(warm.DefaultLimits.QueueBytes, cfg.Limits.KeptBytes/4)
	return warm.Limits{
		MinBytes:    cfg.Warming.MinBytes,
		Queue:       cfg.Warming.Queue,
		QueueBytes:  cmp.Or(cfg.Warming.QueueBytes, defaultQueueBytes),
		Concurrency: cfg.Warming.Concurrency,
	}
}

// newFront returns the server for a gate's port. requests counts those in progress.
func newFront(handler http.Handler, cfg *Config, requests func() int64) *downstream.Server {
	server := downstream.NewHTTP(handler, cfg.Limits.Idle, cfg.Logger)
	server.TLSConfig = cfg.TLS
	server.ReadHeaderTimeout = cfg.Limits.HeaderTime
	server.MaxHeaderBytes = cfg.Limits.HeaderBytes

	// The client may be another gate, which then knows that it can send the request again.
	refusal := http.Header{protocol.HeaderOutcome: {protocol.OutcomeNotStarted}}
	protocol.Busy("the gate is near its connection limit").Describe(refusal)
	return &downstream.Server{
		HTTP:        server,
		Log:         cfg.Logger,
		Requests:    requests,
		Address:     cfg.VirtualAddress,
		Connections: cfg.connections,
		Refusal:     refusal,
	}
}

// overloaded reports whether the gate has used up half of its requests, half of its body buffer, or
// its connections.
func (g *Gate) overloaded() bool {
	return g.requests.Load() > int64(g.cfg.Limits.Requests+1)/2 ||
		g.shared.Kept.Load() > g.cfg.Limits.KeptBytes/2 ||
		g.front.Full.Load()
}

// Pass is the secret by which this gate recognizes others. Only the cluster's members may know it.
func (g *Gate) Pass() string { return g.pass }

// Certificate returns the SHA-256 of the gate's certificate as raw bytes, or "" without TLS.
func (g *Gate) Certificate() string {
	if g.cfg.TLS == nil {
		return ""
	}
	sum := sha256.Sum256(g.cfg.TLS.Certificates[0].Certificate[0])
	return string(sum[:])
}

// Run serves until ctx ends. It then cuts the requests that still run, and waits for them.
func (g *Gate) Run(ctx context.Context, l net.Listener) error {
	var background sync.WaitGroup
	defer background.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	background.Go(func() { g.runBackground(ctx) })
	return g.front.Run(ctx, l)
}

// runBackground runs the background tasks until ctx ends, and then closes the gate's own
// connections.
func (g *Gate) runBackground(ctx context.Context) {
	var tasks sync.WaitGroup
	tasks.Go(func() { g.server.Run(ctx) })
	tasks.Go(func() { g.shared.Peers.Run(ctx) })
	tasks.Go(func() { g.cfg.VirtualAddress.Run(ctx, g.sendClients) })
	tasks.Go(func() { g.cfg.APIKeys.reload(ctx, g.log) })

	// Turn the state of servers and of other gates into events. The client side says when the next
	// check is due.
	pause := 20 * time.Millisecond
	for retry.Sleep(ctx, clock.NextAligned(pause)) == nil {
		g.server.Check(time.Now())
		pause = g.client.Check(time.Now())
	}

	// The clients' connections are being closed, so their requests end in a moment.
	retry.PollFor(context.WithoutCancel(ctx), upstream.DialTimeout, time.Millisecond, func() bool {
		return g.requests.Load() <= 0
	})
	tasks.Wait()
	g.client.Close()
	g.server.Close()
	g.shared.Peers.Close()
}

// Shutdown takes no more connections and waits until all requests have ended, or ctx has.
func (g *Gate) Shutdown(ctx context.Context) error {
	g.shared.Stopping.Store(true)
	lastCall := cmp.Or(g.cfg.lastCall, downstream.LastCall)
	reloading := g.shared.Cluster.Following()
	return g.front.Shutdown(ctx, lastCall, reloading)
}

// Check returns why a request for a group could not be forwarded now, or nil if the primary or a
// fallback would get it. An empty group is the gate's default one.
func (g *Gate) Check(ctx context.Context, group string) error {
	if g.front.Stopping.Load() {
		return errors.New("the gate is shutting down")
	}

	// The default is Settings.Group. If routes select by model, it is instead the group of a
	// request for "/" that names no group, host or model.
	if group == "" {
		group = g.cfg.Group
		if route, byModel := g.cfg.route("", "", "/"); byModel != nil {
			group = route.Group
		}
	}
	return g.client.Ready(ctx, group)
}

// ReachesRemotePrimary reports whether the primary of the default group is on another node, and
// that node's gate responds.
func (g *Gate) ReachesRemotePrimary(ctx context.Context) bool {
	local, err := g.client.CheckPrimary(ctx, g.cfg.Group)
	return err == nil && !local
}

// Problems returns what an operator should fix about this gate. g may be nil.
func (g *Gate) Problems() []problem.Problem {
	if g == nil {
		return nil
	}
	problems := g.client.Problems()
	if why := g.cfg.APIKeys.problem(); why != "" {
		problems = append(problems, problem.Problem{Code: problem.KeysFile, Evidence: why})
	}
	slices.SortFunc(problems, func(a, b problem.Problem) int { return cmp.Compare(a.String(), b.String()) })
	return problems
}

// Warnings names the requests that crash servers, the differences within pools, and the servers
// that could not continue a chat response when this gate last checked.
func (g *Gate) Warnings() []string { return g.client.Warnings() }

// Collectors are the gate's metrics, to be registered once.
func (g *Gate) Collectors() []prometheus.Collector {
	return slices.Concat(g.metrics.all, g.client.Collectors(), g.server.Warmer.Collectors())
}
