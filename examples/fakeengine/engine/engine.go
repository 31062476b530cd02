// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// How a run ends by itself.
var (
	// ErrCrashed: the process is gone, as by a fault or a request that it cannot bear.
	ErrCrashed = errors.New("the fake engine has crashed, as it was told to or as the real server does")
	// ErrNoModel: the first model could not be loaded, and the real server ends then.
	ErrNoModel = errors.New("the fake engine could not load its model and has ended, as the real server does")
	// errStopped is the cause of an end that was asked for.
	errStopped = errors.New("the engine was stopped")
)

// Engine is one run of a fake model server.
type Engine struct {
	cfg     Config
	dialect *dialect
	core    core
	ledger  ledger
	// ill: the server's last check of itself has failed. Only SGLang remembers that.
	ill atomic.Bool

	// ctx ends with the process that is played; cut ends it.
	ctx context.Context
	cut context.CancelCauseFunc
	// ports are the addresses, by what they are for.
	ports map[string]*port
	// parts are the goroutines that end when ctx does.
	parts sync.WaitGroup
	// mu guards servers, which run.
	mu      sync.Mutex
	servers map[string]*http.Server
	// loaded is closed when the API answers with a model in memory, done when all has ended.
	loaded, done chan struct{}
}

// New prepares a run. Start says what is wrong with the configuration.
func New(cfg Config) *Engine {
	cfg = cfg.withDefaults()
	e := &Engine{
		cfg: cfg, dialect: dialects[cfg.Dialect], ports: map[string]*port{}, servers: map[string]*http.Server{},
		loaded: make(chan struct{}), done: make(chan struct{}),
	}
	e.core = core{
		changed: make(chan struct{}), fault: cfg.Fault, models: map[string]*model{},
		sched: scheduler{slots: cfg.Slots, queue: cfg.Queue, full: cfg.Fault.Saturated},
	}
	if e.dialect != nil { // else Start says what is wrong
		e.core.sched.chunk = e.dialect.chunk
	}
	for _, name := range cfg.Models {
		e.core.models[name] = &model{name: name}
	}
	e.ctx, e.cut = context.WithCancelCause(context.Background())
	return e
}

// Start takes the ports and begins to load the model. It does not wait for it: see Loaded. After a
// success Stop or Kill must be called, unless Done is closed.
func (e *Engine) Start() error {
	if err := e.cfg.Validate(); err != nil {
		return err
	}
	for name, address := range map[string]string{
		apiPort:        e.cfg.HTTP,
		metricsPort:    e.cfg.Metrics,
		managementPort: e.cfg.Management,
		controlPort:    e.cfg.Control,
	} {
		if name != controlPort && e.dialect.ports[name] == nil {
			continue
		}
		p, err := e.take(address)
		if err != nil {
			e.release()
			return fmt.Errorf("fake engine: %s port: %w", name, err)
		}
		e.ports[name] = p
	}
	if err := e.ledger.open(e.cfg.Journal); err != nil {
		e.release()
		return fmt.Errorf("fake engine: journal: %w", err)
	}
	if err := e.serve(controlPort, e.control()); err != nil {
		e.release()
		return fmt.Errorf("fake engine: %w", err)
	}
	e.parts.Go(func() { e.core.run(e.ctx) })
	e.parts.Go(func() {
		if err := e.boot(); err != nil {
			e.cut(err)
		}
	})
	go e.end()
	return nil
}

// release gives back what a start that failed has taken.
func (e *Engine) release() {
	e.cut(errStopped)
	for _, p := range e.ports {
		p.close()
	}
	e.close()
	e.parts.Wait()
}

// boot loads the model, and listens before or after, as the real server does. An error ends the
// process.
func (e *Engine) boot() error {
	if e.dialect.early {
		if err := e.open(); err != nil {
			return err
		}
	}
	if !e.dialect.lazy {
		err := e.load(e.ctx, e.cfg.Models[0])
		if e.ctx.Err() != nil {
			return context.Cause(e.ctx)
		}
		if err != nil {
			e.cfg.Logger.Error("fake engine: load the model", "error", err)
			if e.dialect.stays && errors.Is(err, errLoad) {
				return nil
			}
			return ErrNoModel
		}
	}
	if !e.dialect.early {
		if err := e.open(); err != nil {
			return err
		}
	}
	close(e.loaded)
	return nil
}

// open listens on the ports of the real server.
func (e *Engine) open() error {
	for name, routes := range e.dialect.ports {
		if err := e.serve(name, e.front(name, routes(e))); err != nil {
			return err
		}
	}
	return nil
}

// serve listens on one port.
func (e *Engine) serve(name string, h http.Handler) error {
	lis, err := e.ports[name].listen()
	if err != nil {
		return err
	}
	web := &http.Server{
		Handler: h, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute, MaxHeaderBytes: 64 << 10,
		BaseContext: contextOf(e.ctx), ErrorLog: slog.NewLogLogger(e.cfg.Logger.Handler(), slog.LevelDebug),
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ctx.Err() != nil { // end has closed the others, and would wait for this one
		_ = lis.Close()
		return context.Cause(e.ctx)
	}
	e.servers[name] = web
	e.parts.Go(func() {
		if err := web.Serve(lis); !errors.Is(err, http.ErrServerClosed) {
			e.cut(fmt.Errorf("fake engine: serve the %s port: %w", name, err))
		}
	})
	return nil
}

// end waits for the end of the process that is played, and then for all goroutines.
func (e *Engine) end() {
	<-e.ctx.Done()
	for _, p := range e.ports {
		p.close()
	}
	e.close()
	e.parts.Wait()
	_ = e.core.until(context.Background(), func() bool { return e.core.active == 0 }) // the background does not end
	e.cfg.Logger.Info("fake engine: ended", "cause", context.Cause(e.ctx))
	_ = e.ledger.journal.Close() // there may be none, and nothing is buffered
	close(e.done)
}

// close cuts all connections.
func (e *Engine) close() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, web := range e.servers {
		_ = web.Close() // they are to be cut
	}
}

// Stop ends it as SIGTERM ends the real server, and waits for it. When ctx ends first it is killed.
func (e *Engine) Stop(ctx context.Context) error {
	timeout := e.cfg.Grace
	e.core.locked(func() {
		e.core.closing = true
		if e.dialect.failsOnStop && timeout == 0 {
			e.core.sched.dropAll(errDead)
			timeout = 2 * time.Second // to send the errors
		}
		if e.dialect.numb {
			e.core.fault.Hang = HangEngine
		}
	})
	if timeout > 0 {
		e.mu.Lock()
		web := e.servers[apiPort]
		e.mu.Unlock()
		grace, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		stop := context.AfterFunc(e.ctx, cancel)
		defer stop()
		var err error
		if e.dialect.open || web == nil {
			err = e.core.until(grace, func() bool { return e.core.active == 0 })
		}
		if err == nil && web != nil {
			// It closes the port at once, and waits for connections: the end of an answer is sent
			// when its handler has returned.
			err = web.Shutdown(grace)
		}
		if err != nil {
			e.cfg.Logger.Info("fake engine: requests were cut", "cause", err)
		}
	}
	e.Kill()
	return e.Err()
}

// Kill ends it as SIGKILL would, and waits until nothing of it is left.
func (e *Engine) Kill() {
	e.cut(errStopped)
	<-e.done
}

// Done is closed when it has ended and nothing of it is left.
func (e *Engine) Done() <-chan struct{} { return e.done }

// Err is ErrCrashed or ErrNoModel, or nil if it runs or was stopped.
func (e *Engine) Err() error {
	if err := context.Cause(e.ctx); err != nil && !errors.Is(err, errStopped) {
		return err
	}
	return nil
}

// Loaded is closed when the API answers and the first model is in memory; never, if that fails.
func (e *Engine) Loaded() <-chan struct{} { return e.loaded }

// URL is the base of the API.
func (e *Engine) URL() string { return e.url(apiPort) }

// MetricsURL is the page of the counters; empty: this server has none.
func (e *Engine) MetricsURL() string {
	if e.dialect.metrics == "" {
		return ""
	}
	if e.ports[metricsPort] != nil {
		return e.url(metricsPort) + e.dialect.metrics
	}
	return e.URL() + e.dialect.metrics
}

// ManagementURL is the base of the management API; empty: this server has no port for it.
func (e *Engine) ManagementURL() string { return e.url(managementPort) }

// ControlURL is the base of the control port.
func (e *Engine) ControlURL() string { return e.url(controlPort) }

func (e *Engine) url(name string) string {
	if p := e.ports[name]; p != nil {
		return "http://" + p.address
	}
	return ""
}

// Fault is how it behaves now.
func (e *Engine) Fault() (f Fault) {
	e.core.read(func() { f = e.core.fault })
	return f
}

// SetFault changes how it behaves, at once.
func (e *Engine) SetFault(f Fault) error {
	if err := f.Validate(); err != nil {
		return err
	}
	e.core.locked(func() { e.setFault(f) })
	if f.Crash {
		e.cut(ErrCrashed)
	}
	return nil
}

// setFault needs core.mu.
func (e *Engine) setFault(f Fault) {
	e.core.sched.full = f.Saturated
	e.core.fault = f
	if f.Dead {
		e.core.sched.dropAll(errDead)
	}
}

// Requests are those that the engine was given.
func (e *Engine) Requests() Requests { return e.ledger.list() }

// Run runs a server until ctx ends, and then stops it as SIGTERM does.
func Run(ctx context.Context, cfg Config) error {
	e := New(cfg)
	if err := e.Start(); err != nil {
		return err
	}
	for _, name := range slices.Sorted(maps.Keys(e.ports)) {
		e.cfg.Logger.Info("fake engine: "+name, "dialect", e.cfg.Dialect, "url", e.url(name))
	}
	select {
	case <-ctx.Done():
		return e.Stop(context.WithoutCancel(ctx))
	case <-e.Done():
		return e.Err()
	}
}
