// SPDX-License-Identifier: Apache-2.0

package appgate

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/traffic"
	pb "github.com/hastate/hastate/proto/hastate/v1"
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
	r := &reporter{id: rand.Text(), pending: map[string]*pb.RequestCounts{}}
	g, err := gate.NewAppGate(gate.AppConfig{ID: r.id, Logger: cfg.Logger, AccessLog: cfg.AccessLog, Traffic: &r.meter})
	if err != nil {
		return err
	}
	running, stop := context.WithCancelCause(context.WithoutCancel(ctx)) // requests need routes until they end
	var tasks sync.WaitGroup
	defer tasks.Wait()
	defer stop(nil)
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

// reporter sends the gate's request counts to one member.
type reporter struct {
	*follower
	id    string
	meter traffic.Meter
	// pending are the counts that no member has confirmed, and to is the one that got the last
	// report.
	pending map[string]*pb.RequestCounts
	to      *member
}

// report returns whether the gate has had requests since the last call.
func (r *reporter) report(ctx context.Context, stopped bool) (busy bool) {
	for group, counts := range r.meter.Take() {
		busy = true
		if r.pending[group] == nil {
			r.pending[group] = &pb.RequestCounts{}
		}
		traffic.Add(r.pending[group], counts)
	}
	busy = busy || len(r.meter.InFlight()) > 0
	client, quorum := r.recipient()
	if client == nil {
		return busy
	}
	req := &pb.ReportAppGateRequest{
		Gate:    &pb.AppGateStatus{Id: r.id, Name: r.cfg.Name, Version: build.Version(), Traffic: r.meter.LastMinute()},
		Stopped: stopped,
	}
	if quorum || stopped { // otherwise they are safer here
		req.Counts = r.pending
	}
	ctx, cancel := context.WithTimeout(ctx, reportInterval)
	defer cancel()
	if _, err := client.ReportAppGate(ctx, req); err != nil {
		r.cfg.Logger.Debug("cannot report to a member", "error", err)
		r.to = nil
	} else if req.Counts != nil {
		r.pending = map[string]*pb.RequestCounts{}
	}
	return busy
}

// recipient stays with one member for as long as that has a quorum. The client is nil if none
// responds.
func (r *reporter) recipient() (_ pb.AppGateServiceClient, quorum bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	members := r.responding()
	if len(members) == 0 {
		return nil, false
	}
	if !slices.Contains(members, r.to) || !r.to.table.Quorum {
		r.to = members[0]
	}
	return r.to.client, r.to.table.Quorum
}
