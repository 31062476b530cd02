// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/signal"
	"runtime/debug"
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
// In a restart, systemd starts the next process only after the main one has exited. So under systemd
// the main process never serves: it starts a second one, and exits on the unit's RestartKillSignal.
// The orphan finishes its requests, and systemd keeps the port open for the next (stored_port.go).

// appGate is one process of an application gate.
type appGate struct {
	*Reloader
	cfg appgate.Config
	// replaced is closed by retire.
	replaced chan struct{}
	// retire gives up the port. It may be called again.
	retire func()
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
	r.control, err = r.ListenControl()
	if err != nil {
		cfg.Logger.Warn("cannot open the control socket; 'hanode reload' will not work", "error", err)
	}
	if r.IsFirst() && underSystemd() {
		_ = listener.Close() // the next process gets the copies that are kept
		g.closeControl()
		return g.standIn(ctx)
	}
	return g.serve(ctx, listener)
}

func (g *appGate) closeControl() {
	if g.control != nil {
		_ = g.control.Close()
	}
}

// standIn is the main process of the systemd service.
func (g *appGate) standIn(ctx context.Context) error {
	restart := make(chan os.Signal, 1)
	signal.Notify(restart, syscall.SIGHUP)
	defer signal.Stop(restart)

	parent := reload.NewSupervisor()
	starting, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := g.Start(starting, g.Executable, nil, handover{}, nil); err != nil {
		return err
	}
	g.Close()
	if err := notifySystemd("READY=1"); err != nil {
		g.cfg.Logger.Warn("cannot notify systemd; it will stop this gate at its start timeout", "error", err)
	}

	exited := make(chan error, 1)
	go func() { // for the life of the process
		exited <- supervise(parent, g.Current, func() bool { return true }, g.cfg.StopTimeout)
	}()
	select {
	case err := <-exited:
		return err
	case <-restart:
		g.cfg.Logger.Info("restarting; running requests finish in the background")
		return nil
	}
}

// serve runs the gate until it has been stopped or replaced, and its requests have ended.
func (g *appGate) serve(ctx context.Context, listener net.Listener) error {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	if underSystemd() {
		signal.Ignore(syscall.SIGHUP) // the main process passes it on before it exits
	}
	g.Outlive(func() {
		g.retire()
		stop()
	})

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
	if g.previous.GateServes {
		cfg.TakeOver = takeOver
	} else {
		takeOver()
	}

	var runErr error
	var drained atomic.Bool
	finished := make(chan struct{})
	go func() { // the process may exit first, after the stop timeout
		defer close(finished)
		runErr = appgate.Run(ctx, cfg, listener)
		drained.Store(true)
		stop()
		debug.FreeOSMemory() // the first process stays
	}()

	select {
	case <-current:
	case <-finished:
		return runErr
	}
	parent := g.awaitReload(ctx)
	g.Close()
	select {
	case <-g.replaced:
	default:
		forgetStoredPort() // a stopping gate must refuse connections, not queue them
	}
	if parent != nil {
		return supervise(parent, g.Current, drained.Load, cfg.StopTimeout)
	}
	<-finished
	return runErr
}

// awaitReload serves the control socket until ctx ends or another process has taken over. In the
// first process, it then returns that process's supervisor, and otherwise nil.
func (g *appGate) awaitReload(ctx context.Context) (parent *reload.Supervisor) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	requests := make(chan reloadRequest)
	if g.control != nil {
		go reload.Serve(g.control, func(req Request, respond func(Response)) { // it ends with closeControl
			if !req.Reload {
				respond(Response{Version: build.Version()})
				return
			}
			select {
			case requests <- reloadRequest{Request: req, respond: respond}:
			case <-ctx.Done():
				respond(Response{Error: "the gate is already reloading or stopping"})
			}
		})
	}
	defer g.closeControl()

	for {
		var req reloadRequest
		select {
		case req = <-requests:
		case <-ctx.Done():
			return nil
		}
		next, err := g.startNext(ctx, req.Env)
		if err != nil {
			const refused = "reload refused; the gate keeps its binary and configuration"
			g.cfg.Logger.Error(refused, "error", err)
			req.respond(Response{Error: refused + "\n" + hastate.Reason(err)})
			continue
		}

		if g.IsFirst() {
			parent = reload.NewSupervisor()
		}
		if ctx.Err() != nil { // the signal came too early to be forwarded
			_ = next.Signal(syscall.SIGTERM)
		}
		g.retire()
		g.closeControl() // the caller's next request is for the new process
		g.cfg.Logger.Info("reloaded; the previous process finishes its requests", "pid", next.Pid)
		req.respond(Response{})
		return parent
	}
}

// startNext returns once the next process serves.
func (g *appGate) startNext(ctx context.Context, env []string) (*os.Process, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	return g.Start(ctx, g.Executable, env, handover{GateServes: true}, nil)
}
