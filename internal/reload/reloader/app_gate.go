// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/reload"
)

// An application gate has no state, so two of its processes can overlap.
//
// In a reload, the next process inherits the listener, and takes over once it has routes. The
// previous one then only finishes its requests.
//
// In a restart, systemd starts the next process only after the main one has exited. That one never
// serves (app_gate_supervisor.go), and exits on the unit's RestartKillSignal. The orphan finishes its
// requests, and systemd keeps the port open for the next (stored_port.go).

// stuckAfter is the time without a heartbeat after which a gate fails its probes.
const stuckAfter = 10 * time.Second

// appGate is one process of an application gate.
type appGate struct {
	*Reloader
	cfg appgate.Config
	// replaced is closed by retire.
	replaced chan struct{}
	// retire gives up the port. It may be called again.
	retire func()
	// heartbeat is the time of the last call of appgate.Config.Heartbeat.
	heartbeat atomic.Pointer[time.Time]
}

// RunAppGate is appgate.Run on address, for a gate that can be reloaded.
func (r *Reloader) RunAppGate(ctx context.Context, cfg appgate.Config, address string) error {
	defer r.Close()
	g := &appGate{Reloader: r, cfg: cfg, replaced: make(chan struct{})}
	g.retire = sync.OnceFunc(func() { close(g.replaced) })

	name := "gate " + address
	if stored := takeStoredPort(address); stored != nil {
		r.Provide(name, stored)
	}
	listener, err := r.Listen(name, "tcp", address)
	if err != nil {
		return fmt.Errorf("%w: choose another address with --listen", err)
	}
	g.openControl()
	if r.IsFirst() {
		_ = listener.Close() // the next process gets the copies that are kept
		g.closeControl()
		return g.standIn(ctx)
	}
	return g.serve(ctx, listener)
}

func (g *appGate) openControl() {
	var err error
	g.control, err = g.ListenControl()
	if err != nil {
		g.cfg.Logger.Warn("cannot open the control socket; 'hanode reload' will not work, "+
			"and a hang will not be noticed", "error", err)
	}
}

func (g *appGate) closeControl() {
	if g.control != nil {
		_ = g.control.Close()
	}
}

// serve runs the gate until it has been stopped or replaced, and its requests have ended.
func (g *appGate) serve(ctx context.Context, listener net.Listener) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if underSystemd() {
		signal.Ignore(syscall.SIGHUP) // the main process passes it on before it exits
		g.Outlive(func() {
			g.retire()
			stop()
		})
	}

	current := make(chan struct{})
	takeOver := func() {
		g.TakeOver()
		if err := storePort(listener); err != nil {
			g.cfg.Logger.Warn("cannot pass the port to systemd, so a restart will close it", "error", err)
		}
		g.cfg.Logger.Info("the gate is listening", "url", "http://"+listener.Addr().String())
		close(current)
	}
	cfg := g.cfg
	cfg.Replaced = g.replaced
	cfg.Heartbeat = func() { g.heartbeat.Store(new(time.Now())) }
	cfg.Heartbeat()
	if g.previous.GateServes {
		cfg.TakeOver = takeOver
	} else {
		takeOver()
	}

	var runErr error
	finished := make(chan struct{})
	go func() {
		defer close(finished)
		runErr = appgate.Run(ctx, cfg, listener)
		stop()
	}()

	select {
	case <-current:
	case <-finished:
		return runErr
	}
	g.awaitReload(ctx)
	g.Close()
	select {
	case <-g.replaced:
	default:
		forgetStoredPort() // a stopping gate must refuse connections, not queue them
	}
	<-finished
	return runErr
}

// awaitReload serves the control socket until ctx ends or another process has taken over.
func (g *appGate) awaitReload(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requests := make(chan reloadRequest)
	if g.control != nil {
		go reload.Serve(g.control, func(req Request, respond func(Response)) { // it ends with closeControl
			if !req.Reload {
				respond(Response{Version: build.Version(), Stuck: time.Since(*g.heartbeat.Load()) > stuckAfter})
				return
			}

			// A reload that waits for another must not hold up the probes.
			go func() { // it ends with ctx
				select {
				case requests <- reloadRequest{Request: req, respond: respond}:
				case <-ctx.Done():
					respond(Response{Error: "the gate is already reloading or stopping"})
				}
			}()
		})
	}
	defer g.closeControl()

	for {
		var req reloadRequest
		select {
		case req = <-requests:
		case <-ctx.Done():
			return
		}
		next, err := g.startNext(ctx, req.Env)
		if err != nil {
			const refused = "reload refused; the gate keeps its binary and configuration"
			g.cfg.Logger.Error(refused, "error", err)
			req.respond(Response{Error: refused + "\n" + hastate.Reason(err)})
			continue
		}

		if ctx.Err() != nil { // the signal came too early to be forwarded
			_ = next.Signal(syscall.SIGTERM)
		}
		g.retire()
		g.closeControl() // the caller's next request is for the new process
		g.cfg.Logger.Info("reloaded; the previous process finishes its requests", "pid", next.Pid)
		req.respond(Response{})
		return
	}
}

// startNext returns once the next process serves.
func (g *appGate) startNext(ctx context.Context, env []string) (*os.Process, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return g.Start(ctx, g.Executable, env, handover{GateServes: true}, nil)
}
