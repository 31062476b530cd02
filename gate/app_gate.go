// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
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
	"github.com/hastate/hastate/gate/internal/downstream"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/routing"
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
	table atomic.Pointer[AppTable]
	// current is set before ready is closed.
	current  atomic.Pointer[Gate]
	ready    chan struct{}
	requests atomic.Int64

	// ctx ends with Run, and running has the goroutines of the gates.
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
	// mu serializes Follow and the end of Run.
	mu sync.Mutex
}

// NewAppGate does no I/O. The caller must call Run.
func NewAppGate(cfg AppConfig) (*AppGate, error) {
	if cfg.ID == "" {
		return nil, fmt.Errorf("%w: an application gate needs an ID", hastate.ErrInvalid)
	}
	a := &AppGate{cfg: cfg, ready: make(chan struct{})}
	a.front = newFront(
		a,
		&Config{Settings: Settings{Limits: DefaultLimits}, Logger: cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))},
		a.requests.Load,
	)
	a.ctx, a.cancel = context.WithCancel(context.Background())
	return a, nil
}

// Follow makes the gate route by t. If its settings are invalid, the previous ones stay.
func (a *AppGate) Follow(t *AppTable) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	old := a.table.Swap(t)
	a.view.Follow(t.internal(), t.Quorum)
	if a.ctx.Err() != nil || old != nil && reflect.DeepEqual(old.Settings, t.Settings) {
		return nil
	}
	cfg := Config{Settings: t.Settings, Node: a.cfg.ID, Logger: a.cfg.Logger, Traffic: a.cfg.Traffic, app: a}
	cfg.AccessLog = a.cfg.AccessLog
	g, err := assemble(cfg, &a.view)
	if err != nil {
		return err
	}
	g.front = a.front
	g.client.PollAll()
	if previous := a.current.Swap(g); previous != nil {
		previous.shared.Replaced.Store(true)
	} else {
		a.running.Go(func() {
			g.client.AwaitReports(a.ctx)
			close(a.ready)
		})
	}
	ctx, cancel := context.WithCancel(a.ctx)
	a.running.Go(func() { g.work(ctx) })
	a.running.Go(func() { g.client.FollowDrains(ctx) })
	a.running.Go(func() {
		defer cancel()
		// The second round is for a request that had chosen this gate, and not yet entered it.
		for unused := 0; unused < 2 && retry.Sleep(ctx, time.Second) == nil; unused++ {
			if a.current.Load() == g || g.requests.Load() > 0 {
				unused = -1
			}
		}
	})
	return nil
}

// members returns the nodes that have a gate, first the one whose table is in use.
func (a *AppGate) members() []string {
	t := a.table.Load()
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(t.Peers)), func(node string) bool { return node == t.Node })
	return append([]string{t.Node}, others...)
}

// ServeHTTP implements http.Handler. It holds requests until a member has responded.
func (a *AppGate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	a.requests.Add(1)
	defer a.requests.Add(-1)
	select {
	case <-a.ready:
	default:
		ctx, cancel := context.WithTimeout(r.Context(), DefaultLimits.HoldTime)
		defer cancel()
		select {
		case <-a.ready:
		case <-ctx.Done():
			writeFailure(w, r, new(exchange.Exchange), &protocol.Failure{
				Status: http.StatusServiceUnavailable,
				Code:   "no_routes",
				Reason: "the application gate has not reached any member of its cluster yet: see its log",
			})
			return
		}
	}
	h := a.current.Load().serve(w, r, handover{})
	for h != nil {
		h = a.current.Load().serve(w, h.request, *h)
	}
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
	return a.front.Shutdown(ctx, downstream.LastCall, false)
}
