// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/internal/base/retry"
)

// Config is what Run needs. Only AccessLog and Idle are optional.
type Config struct {
	// Name is what status shows.
	Name string
	// Members are gRPC addresses. One of them must respond, and names the others.
	Members     []string
	Credentials credentials.TransportCredentials
	Logger      *slog.Logger
	AccessLog   bool
	// StopTimeout is how long running requests may take once Run's context has ended.
	StopTimeout time.Duration
	// Idle is called now and then while there are no requests.
	Idle func()
}

// idleReports is the number of reports without a request between two calls of Config.Idle.
const idleReports = 5

// Run serves clients on l until ctx ends, and then lets their requests finish. It fails if the
// members refuse the gate at its start.
func Run(ctx context.Context, cfg Config, l net.Listener) error {
	r := newReporter()
	g, err := gate.NewAppGate(gate.AppConfig{ID: r.id, Logger: cfg.Logger, AccessLog: cfg.AccessLog, Traffic: &r.meter})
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
	tasks.Go(func() { stop(g.Run(running, l)) })
	for idle := 0; retry.SleepOrWake(running, reportInterval, ctx.Done()) == nil && ctx.Err() == nil; idle++ {
		if r.report(running, false) {
			idle = 0
		} else if idle%idleReports == 1 && cfg.Idle != nil {
			cfg.Idle()
		}
	}
	if running.Err() != nil {
		return context.Cause(running)
	}
	cfg.Logger.Info("stopping: waiting for running requests", "timeout", cfg.StopTimeout)
	patience, cancel := context.WithTimeout(running, cfg.StopTimeout)
	defer cancel()
	if err = g.Shutdown(patience); errors.Is(err, context.DeadlineExceeded) {
		cfg.Logger.Warn("the stop timeout has passed: cutting the requests that still run")
		err = nil
	}
	r.report(running, true)
	return err
}
