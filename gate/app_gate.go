// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/traffic"
)

// AppConfig is what an AppGate needs besides the members' tables.
type AppConfig struct {
	// ID tells this process from other application gates.
	ID        string
	Logger    *slog.Logger
	AccessLog bool
	Traffic   *traffic.Meter
}

// AppGate is a gate beside an application. It is no member, and routes by the tables that Follow gets.
//
// A Gate's settings never change, so each new version of them gets a Gate of its own. All share the
// connections that front accepts, and an old one ends with its last request.
type AppGate struct {
	cfg   AppConfig
	front *Gate
	table atomic.Pointer[AppTable]
	// current is set before ready is closed.
	current atomic.Pointer[Reloader]
	ready   chan struct{}

	// ctx ends with Run, and running has the goroutines of the gates.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
	// mu guards gates, which have not ended, and serializes Follow.
	mu    sync.Mutex
	gates []*Reloader
}

// NewAppGate does no I/O. The caller must call Run.
func NewAppGate(cfg AppConfig) (a *AppGate, err error) {
	a = &AppGate{cfg: cfg, ready: make(chan struct{})}
	if a.front, err = New(Config{Node: cfg.ID, Cluster: switchedCluster{}, Logger: cfg.Logger}); err != nil {
		return nil, err
	}
	a.front.server.Handler = a
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return a, nil
}

// Follow makes the gate route by t. If its settings are invalid, the previous ones stay.
func (a *AppGate) Follow(t *AppTable) (err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if old := a.table.Swap(t); a.ctx.Err() == nil && (old == nil || !reflect.DeepEqual(old.Settings, t.Settings)) {
		err = a.start(t)
	}
	for _, r := range a.gates {
		r.table.Store(&t.RoutingTable)
		r.g.PrimaryChanged()
	}
	return err
}

// start replaces the current gate. It needs mu.
func (a *AppGate) start(t *AppTable) error {
	cfg := Config{Settings: t.Settings, Node: a.cfg.ID, Cluster: switchedCluster{}, Logger: a.cfg.Logger, Traffic: a.cfg.Traffic, app: a}
	cfg.AccessLog = a.cfg.AccessLog
	g, err := New(cfg)
	if err != nil {
		return err
	}
	r := NewReloader(g)
	r.table.Store(&t.RoutingTable)
	g.cfg.Quorum = func() bool { return a.table.Load().Quorum }
	g.cfg.Kind = func(group string) string { return a.table.Load().Groups[group].Kind }
	for _, p := range g.pools {
		p.poll(0, 0)
	}
	a.gates = append(a.gates, r)
	if a.current.Swap(r) == nil {
		a.running.Go(func() { awaitFirstReports(a.ctx, g); close(a.ready) })
	}
	ctx, cancel := context.WithCancel(a.ctx)
	a.running.Go(func() { _ = g.Run(ctx, newIdleListener()) }) // it has no connections that could fail
	a.running.Go(func() { followDrains(ctx, g) })
	a.running.Go(func() {
		defer cancel()
		// The second round is for a request that had chosen this gate, and not yet entered it.
		for unused := 0; unused < 2 && retry.Sleep(ctx, time.Second) == nil; unused++ {
			if a.current.Load() == r || g.requests.Load() > 0 {
				unused = -1
			}
		}
		a.mu.Lock()
		defer a.mu.Unlock()
		a.gates = slices.DeleteFunc(a.gates, func(other *Reloader) bool { return other == r })
	})
	return nil
}

// awaitFirstReports waits for the polls of a new gate. Until they return, its pools are empty, and every request goes to the primary.
func awaitFirstReports(ctx context.Context, g *Gate) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()
	for _, p := range g.pools {
		for _, node := range p.members() {
			_ = retry.Poll(ctx, time.Millisecond, func() bool { return !p.gates.Polling(node, p.group) || p.silent(node) && len(p.servers()) > 0 })
		}
	}
}

// ServeHTTP implements http.Handler. It holds requests until a member has responded.
func (a *AppGate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	select {
	case <-a.ready:
	default:
		ctx, cancel := context.WithTimeout(r.Context(), DefaultLimits.HoldTime)
		defer cancel()
		select {
		case <-a.ready:
		case <-ctx.Done():
			writeFailure(w, r, &exchange{}, &failure{
				status: http.StatusServiceUnavailable, code: "no_routes", reason: "the application gate has not reached any member of its cluster yet: see its log",
			})
			return
		}
	}
	a.current.Load().g.ServeHTTP(w, r)
}

// Run serves until ctx ends; then it cuts what still runs and waits for it.
func (a *AppGate) Run(ctx context.Context, l net.Listener) error {
	defer a.running.Wait()
	defer func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.cancel()
	}()
	return a.front.Run(ctx, l)
}

// Shutdown is Gate.Shutdown.
func (a *AppGate) Shutdown(ctx context.Context) error {
	a.mu.Lock()
	gates := []*Gate{a.front}
	for _, r := range a.gates {
		gates = append(gates, r.g)
	}
	a.mu.Unlock()
	errs := make([]error, len(gates))
	var stops sync.WaitGroup
	for i, g := range gates {
		stops.Go(func() { errs[i] = g.Shutdown(ctx) })
	}
	stops.Wait()
	return errors.Join(errs...)
}

// idleListener accepts nothing.
type idleListener struct {
	closed context.Context
	close  context.CancelFunc
}

func newIdleListener() (l idleListener) {
	l.closed, l.close = context.WithCancel(context.Background())
	return l
}

func (l idleListener) Accept() (net.Conn, error) { <-l.closed.Done(); return nil, net.ErrClosed }
func (l idleListener) Close() error              { l.close(); return nil }
func (l idleListener) Addr() net.Addr            { return &net.TCPAddr{} }
