// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"cmp"
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/proxy"
)

// Config is what Run needs. Only Name, Members, Credentials and Logger are required.
type Config struct {
	// Name is what status shows.
	Name string
	// Members are gRPC addresses. One of them must respond, and names the others.
	Members []string
	// ReadMembers returns what Members would be at a new start. It is called while no member responds.
	ReadMembers func() ([]string, error)
	Credentials credentials.TransportCredentials
	// RenewCredentials keeps Credentials current until its context ends.
	RenewCredentials func(context.Context)
	// Certificate returns the certificate that Credentials would present now.
	Certificate func() *x509.Certificate
	Logger      *slog.Logger
	AccessLog   bool
	// NeedsKeys ends the gate if its members check no API keys.
	NeedsKeys bool
	// StopTimeout is how long running requests may take once Run's context has ended.
	StopTimeout time.Duration
	// Idle is called now and then while there are no requests.
	Idle func()
	// Heartbeat is called every few seconds, unless the gate's routes or counts are locked for good.
	Heartbeat func()
	// TakeOver is set while another process serves the port. Run then accepts no connection until it
	// has routes and has called TakeOver.
	TakeOver func()
	// Replaced is closed once another process serves the port. Run then returns when its requests
	// have ended.
	Replaced <-chan struct{}
}

const (
	// idleReports is the number of reports without a request between two calls of Config.Idle.
	idleReports = 5
	// takeOverTimeout is how long a gate that is to replace another waits for its routes.
	takeOverTimeout = 30 * time.Second
)

// Run serves clients on l until ctx ends or it is replaced, and then lets their requests finish. It
// fails if the members refuse the gate at its start.
func Run(ctx context.Context, cfg Config, l net.Listener) error {
	r := newReporter()
	g, err := proxy.NewAppGate(proxy.AppConfig{
		ID:          r.id,
		Logger:      cfg.Logger,
		AccessLog:   cfg.AccessLog,
		Traffic:     &r.meter,
		Certificate: r, // its follower is set below
	})
	if err != nil {
		return err
	}
	running, stop := context.WithCancelCause(context.WithoutCancel(ctx)) // requests need routes until they end
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer stop(nil)
	defer r.finish()
	r.follower = &follower{cfg: cfg, gate: g, giveUp: stop}
	r.learn(cfg.Members, true)
	for range watchers {
		tasks.Go(func() { r.run(running) })
	}
	if cfg.ReadMembers != nil {
		tasks.Go(func() { r.followBundle(running) })
	}
	if cfg.RenewCredentials != nil {
		tasks.Go(func() { cfg.RenewCredentials(running) })
	}
	heartbeat := func() {}
	if cfg.Heartbeat != nil {
		heartbeat = cfg.Heartbeat
	}
	if cfg.TakeOver != nil {
		if err := r.awaitRoutes(ctx, running); err != nil {
			stop(err)
			_ = l.Close()         // the connections are for the other process
			_ = g.Run(running, l) // it ends the gate's goroutines
			return err
		}
		cfg.TakeOver()
	}
	tasks.Go(func() { stop(g.Run(running, l)) })

	drained := make(chan struct{})
	tasks.Go(func() {
		defer close(drained)
		drain(ctx, running, cfg, g)
	})
	for idle := 0; retry.SleepOrWake(running, reportInterval, drained) == nil && !isClosed(drained); idle++ {
		heartbeat()
		if r.report(running, false) {
			idle = 0
		} else if idle%idleReports == 1 && cfg.Idle != nil {
			cfg.Idle()
		}
	}
	if running.Err() != nil {
		return context.Cause(running)
	}
	r.report(running, true)
	return nil
}

// awaitRoutes returns nil once a member has responded. It gives up if either context ends.
func (f *follower) awaitRoutes(ctx, running context.Context) error {
	routed := false
	retry.PollFor(running, takeOverTimeout, 10*time.Millisecond, func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		routed = f.source != nil
		return routed || ctx.Err() != nil
	})
	if routed {
		return nil
	}
	timeout := fmt.Errorf("no member has responded within %v: see the gate's log", takeOverTimeout)
	return cmp.Or(context.Cause(running), context.Cause(ctx), timeout)
}

// drain waits until the gate is stopped or replaced, and then until its requests have ended. They
// get StopTimeout from the end of ctx.
func drain(ctx, running context.Context, cfg Config, g *proxy.AppGate) {
	select {
	case <-ctx.Done():
	case <-cfg.Replaced:
	case <-running.Done():
		return
	}

	var timer sync.WaitGroup
	defer timer.Wait()
	patience, cancel := context.WithCancel(running)
	defer cancel()
	timer.Go(func() {
		select {
		case <-ctx.Done():
		case <-patience.Done():
			return
		}
		cfg.Logger.Info("stopping: waiting for running requests", "timeout", cfg.StopTimeout)
		if retry.Sleep(patience, cfg.StopTimeout) == nil {
			cfg.Logger.Warn("the stop timeout has passed: cutting the requests that still run")
			cancel()
		}
	})

	// They fail only if patience ends.
	if isClosed(cfg.Replaced) {
		_ = g.Retire(patience)
	} else {
		_ = g.Shutdown(patience)
	}
}

func isClosed(signal <-chan struct{}) bool {
	select {
	case <-signal:
		return true
	default:
		return false
	}
}
