// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/apikeys"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/downstream"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// AppConfig is what an AppGate needs besides the members' tables.
type AppConfig struct {
	// ID tells this process from other application gates.
	ID string
	// Logger may be nil.
	Logger *slog.Logger
	// AccessLog writes a line for each request, even if the members' gates do not.
	AccessLog bool
	// Traffic receives the outcomes of requests. It may be nil.
	Traffic *traffic.Meter
	// Certificate's Expired returns an error while the members reject the gate because its certificate
	// has expired. Clients then get that error at once. It may be nil.
	Certificate interface{ Expired() error }
}

// AppGate is a gate beside an application. It is no member, and routes by the tables that Follow
// gets.
//
// A Gate's settings never change, so each new version of them gets a Gate of its own. All share the
// port and the view, and an old one ends with its last request. Requests that still wait there go
// to the new one.
type AppGate struct {
	cfg   AppConfig
	front *downstream.Server
	view  routing.View
	spool buffer.Spool
	// policies are those of the table's KeyOptions. All Gates share their counts.
	policies apikeys.Policies
	// table is the latest one that Follow got.
	table atomic.Pointer[AppTable]
	// current is the Gate for the latest valid settings. It is set before ready is closed.
	current atomic.Pointer[Gate]
	// ready is closed once the first Gate can serve.
	ready chan struct{}
	// requests counts those in progress at all Gates, and those that wait for ready.
	requests atomic.Int64

	// ctx ends with Run.
	ctx    context.Context
	cancel context.CancelFunc
	// running has the goroutines of the Gates.
	running sync.WaitGroup
	// mu serializes Follow and the end of Run, so that no goroutine starts while Run waits.
	mu sync.Mutex
}

// NewAppGate returns an application gate without routes. It does no I/O. The caller must call Run.
func NewAppGate(cfg AppConfig) (*AppGate, error) {
	if cfg.ID == "" {
		return nil, fmt.Errorf("%w: an application gate needs an ID", hastate.ErrInvalid)
	}
	a := &AppGate{cfg: cfg, ready: make(chan struct{})}
	portConfig := &Config{Limits: DefaultLimits, Logger: loggerOrDiscard(cfg.Logger)}
	a.front = newFront(a, portConfig, a.requests.Load)
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return a, nil
}

// Follow makes the gate route by t. If its settings are invalid, the previous ones stay.
func (a *AppGate) Follow(t *AppTable) error {
	a.mu.Lock()
	defer a.mu.Unlock()

	// The keys' options and the view change in place. Only new settings need a new Gate.
	a.policies.SetOptions(t.KeyOptions)
	previous := a.table.Swap(t)
	a.view.Follow(&t.Table, t.Quorum)
	stopped := a.ctx.Err() != nil
	if stopped {
		return nil
	}
	if previous != nil && reflect.DeepEqual(previous.Settings, t.Settings) {
		return nil
	}

	cfg := Config{Settings: t.Settings, Node: a.cfg.ID, Logger: a.cfg.Logger, Traffic: a.cfg.Traffic, app: a}
	cfg.AccessLog = t.Settings.AccessLog || a.cfg.AccessLog
	cfg.Limits.KeptBytes = min(cfg.Limits.KeptBytes, mostKeptBytes(memoryLimit())) // members may have more memory
	gate, err := assemble(cfg, &a.view)
	if err != nil {
		return err
	}
	a.start(gate)
	return nil
}

// start makes a Gate the current one, and runs it until it is replaced and idle. The caller holds
// mu.
func (a *AppGate) start(gate *Gate) {
	gate.front = a.front
	gate.client.PollAll()

	if previous := a.current.Swap(gate); previous != nil {
		previous.shared.Replaced.Store(true) // its waiting requests start over here
	} else {
		// The first Gate takes requests once it knows its servers.
		a.running.Go(func() {
			gate.client.AwaitReports(a.ctx)
			close(a.ready)
		})
	}

	// Its background tasks end once it is unused, or with Run.
	ctx, cancel := context.WithCancel(a.ctx)
	a.running.Go(func() { gate.runBackground(ctx) })
	a.running.Go(func() { gate.client.FollowDrains(ctx) })
	a.running.Go(func() {
		defer cancel()
		a.awaitUnused(ctx, gate)
	})
}

// awaitUnused returns when a Gate has been replaced and has no requests, or ctx ends. It needs two
// such checks in a row, because a request may have chosen the Gate and not yet entered it.
func (a *AppGate) awaitUnused(ctx context.Context, gate *Gate) {
	unusedChecks := 0
	for unusedChecks < 2 {
		if retry.Sleep(ctx, time.Second) != nil {
			return
		}
		if a.current.Load() == gate || gate.requests.Load() > 0 {
			unusedChecks = 0
		} else {
			unusedChecks++
		}
	}
}

// members returns the nodes that have a gate, first the one whose table is in use.
func (a *AppGate) members() []string {
	table := a.table.Load()
	nodes := []string{table.Node}
	for _, node := range slices.Sorted(maps.Keys(table.Peers)) {
		if node != table.Node {
			nodes = append(nodes, node)
		}
	}
	return nodes
}

// ServeHTTP implements http.Handler. It holds requests until a member has responded.
func (a *AppGate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.requests.Add(1)
	defer a.requests.Add(-1)

	if failure := a.expiryFailure(); failure != nil {
		allowOrigin(w.Header(), r)
		writeFailure(w, r, unrouted(r), failure)
		return
	}
	if !a.awaitReady(r.Context()) {
		writeFailure(w, r, unrouted(r), &protocol.Failure{
			Status: http.StatusServiceUnavailable,
			Code:   "no_routes",
			Reason: "the application gate has not reached any member of its cluster yet: see its log",
		})
		return
	}

	// A request that is still waiting when the settings change starts over at the new Gate.
	next := a.current.Load().serve(w, r, handover{})
	for next != nil {
		next = a.current.Load().serve(w, next.request, *next)
	}
}

// expiryFailure returns nil unless AppConfig.Certificate has expired.
func (a *AppGate) expiryFailure() *protocol.Failure {
	if a.cfg.Certificate == nil {
		return nil
	}
	err := a.cfg.Certificate.Expired()
	if err == nil {
		return nil
	}
	return &protocol.Failure{
		Status: http.StatusServiceUnavailable,
		Final:  true,
		Code:   "certificate_expired",
		Reason: "the application gate cannot reach its cluster: " + err.Error() + ": renew its bundle",
	}
}

// awaitReady reports whether the first Gate can serve. It waits for that up to the default hold
// time.
func (a *AppGate) awaitReady(ctx context.Context) bool {
	select {
	case <-a.ready: // the usual case needs no timer
		return true
	default:
	}

	ctx, cancel := context.WithTimeout(ctx, DefaultLimits.HoldTime)
	defer cancel()
	select {
	case <-a.ready:
		return true
	case <-ctx.Done():
		return false
	}
}

// Run serves until ctx ends. It then cuts the requests that still run, and waits for them.
func (a *AppGate) Run(ctx context.Context, l net.Listener) error {
	defer a.running.Wait()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.cancel()
	}()
	return a.front.Run(ctx, l)
}

// Shutdown takes no more connections and waits until all requests have ended, or ctx has.
func (a *AppGate) Shutdown(ctx context.Context) error {
	const reloading = false
	return a.front.Shutdown(ctx, downstream.LastCall, reloading)
}

// Retire is Shutdown for a gate whose port another process serves. It keeps idle connections open
// for longer, so that a client that reuses one still gets a response.
func (a *AppGate) Retire(ctx context.Context) error {
	const reloading = true
	return a.front.Shutdown(ctx, reloadLastCall, reloading)
}
