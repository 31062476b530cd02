// SPDX-License-Identifier: Apache-2.0

// Package serverside is the half of a gate that stands before the local model servers. It admits
// requests under a lease or as one of a pool, counts them, forwards them, and drains them. It never
// retries.
package serverside

import (
	"context"
	"crypto/tls"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/aborts"
	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/gate/internal/warm"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/traffic"
)

// Instance is gate.Instance, which describes the fields.
type Instance struct {
	Group            string
	Address          string
	GRPCAddress      string
	Kind             string
	TLS              *tls.Config
	RewriteHost      bool
	SurvivesDemotion bool
	Authorization    func() string
	Capacity         int
	Weight           float64
	Status           func() InstanceStatus
	Lease            func() (epoch uint64, ok bool)
	Holds            func(epoch uint64) bool
	AwaitLease       func(ctx context.Context, epoch uint64) bool
	Ready            func() bool
	Available        func() bool
	Warmed           func()
}

// InstanceStatus is what a node's health checks know about its model server.
type InstanceStatus struct {
	// Model is its version now, in the form of Config.Model.
	Model string
	// Failed is set if it is down or hung.
	Failed bool
	// Isolated is set while a drill cuts its node off. Gates then move their balanced requests
	// away.
	Isolated bool
	// Running and Queued are the requests that the server itself reports.
	Running, Queued int
	// Steps grows with the engine's work, and is 0 if the server does not count that. Still is for
	// how long its counters have not changed while it reports requests.
	Steps uint64
	Still time.Duration
	// Coarse is set if Steps may stand still while it works. Then only a stream can show a stall.
	Coarse bool
	// Incoming is set if a rollout is moving the group to this version, and Reverting if one is
	// rolling it back.
	Incoming, Reverting bool
}

// Gate has the local servers.
type Gate struct {
	Transports upstream.Transports
	Warmer     *warm.Warmer
	cfg        *exchange.Config
	servers    map[string]*Server
	appDrains  appDrains
	// quiesced is set while a reload keeps new requests from all leases.
	quiesced atomic.Bool
	// warmings counts the running warming requests from other gates. crashChecks has the checks and
	// notifications after a crash.
	warmings    atomic.Int64
	crashChecks sync.WaitGroup
}

// Server is the model server of a group on this node.
type Server struct {
	Instance
	g       *Gate
	tally   tally
	warming warm.Standby
	slots   slots
	aborts  *aborts.Detector
	// reportedCapacity is the server's own figure. capacityWanted starts the polling for it.
	reportedCapacity atomic.Int64
	capacityWanted   chan struct{}
	// offer is what the server last said that it can serve, or nil.
	offer atomic.Pointer[balance.Offer]
	// storesNothing is set if the server is known to keep no responses.
	storesNothing atomic.Bool
	// parts counts the reads of responses that show that the engine works, and entered the attempts
	// that may use it.
	parts, entered atomic.Uint64
	// crashGraceUntil is in Unix nanoseconds. An attempt that begins earlier is not recorded as the
	// cause of a crash.
	crashGraceUntil atomic.Int64
	// recent counts its responses, for its share in status.
	recent traffic.Recent
}

// New does no I/O. Warming pauses while overloaded returns true.
func New(cfg *exchange.Config, instances []Instance, warming warm.Limits, overloaded func() bool) *Gate {
	g := &Gate{cfg: cfg, servers: map[string]*Server{}}
	var addresses []upstream.Server
	for _, in := range instances {
		g.servers[in.Group] = &Server{
			Instance:       g.untilRetired(in),
			g:              g,
			aborts:         aborts.New(in.Kind),
			capacityWanted: make(chan struct{}, 1),
			slots:          newSlots(in),
		}
		addresses = append(addresses, upstream.Server{Address: in.Address, GRPCAddress: in.GRPCAddress, TLS: in.TLS})
	}
	g.Transports = upstream.ForServers(addresses...)
	g.Warmer = warm.New(warm.Config{
		Limits:     warming,
		Successor:  g.successor,
		Send:       g.sendWarming,
		Overloaded: overloaded,
		Logger:     cfg.Log,
		Count:      func(bytes int64) { cfg.Kept.Add(bytes) },
	})
	return g
}

// untilRetired wraps an instance so that it has no lease during Quiesce, and is unusable once a
// reload has passed it to the next process.
func (g *Gate) untilRetired(live Instance) Instance {
	in := live
	retired := g.cfg.Cluster.Following
	in.Ready = func() bool { return !retired() && live.Ready() }
	in.Lease = func() (uint64, bool) {
		epoch, ok := live.Lease()
		return epoch, ok && !g.quiesced.Load() && !retired()
	}
	in.Holds = func(epoch uint64) bool { return !retired() && live.Holds(epoch) }
	in.AwaitLease = func(ctx context.Context, epoch uint64) bool {
		return !retired() && live.AwaitLease != nil && live.AwaitLease(ctx, epoch)
	}
	return in
}

// Server returns the local server of a group, or nil.
func (g *Gate) Server(group string) *Server { return g.servers[group] }

// Run does the background work until ctx ends.
func (g *Gate) Run(ctx context.Context) {
	var tasks sync.WaitGroup
	for _, b := range g.servers {
		tasks.Go(func() { b.watchCapacity(ctx) })
		tasks.Go(func() { b.probeLoad(ctx) })
	}
	g.Warmer.Run(ctx)
	tasks.Wait()
}

// Close follows the last request.
func (g *Gate) Close() {
	retry.PollFor(context.Background(), upstream.DialTimeout, time.Millisecond, func() bool {
		return g.warmings.Load() == 0
	})
	g.crashChecks.Wait()
	g.Transports.Close()
}

// Check turns the servers' health into events. The gate calls it at least every 250 ms.
func (g *Gate) Check(now time.Time) {
	const stuck = 250 * time.Millisecond
	for _, b := range g.servers {
		running := g.cfg.Attempts.At(b.key())
		if len(running) == 0 {
			continue
		}
		b.observeWork(running, now)
		if b.status().Failed {
			b.Raise(exchange.Event{Event: attempts.ServerFailed})
		}
		for _, a := range running {
			// The server has dropped this canceled attempt. Only a stalled client keeps it in the
			// table, which must not delay a drain.
			if a.CanceledBefore(now.Add(-stuck)) {
				g.cfg.Attempts.Remove(a)
			}
		}
	}
}

func (b *Server) status() InstanceStatus {
	if b.Status == nil {
		return InstanceStatus{}
	}
	return b.Status()
}

// key identifies the server in the table of attempts.
func (b *Server) key() attempts.Server { return attempts.Server{Group: b.Group} }

// Count counts the server's attempts.
func (b *Server) Count() attempts.Count { return b.g.cfg.Attempts.Count(b.key()) }

// Raise applies an event to the server's attempts. It does not block.
func (b *Server) Raise(e exchange.Event) exchange.Actions {
	e.SurvivesDemotion = b.SurvivesDemotion
	return b.g.cfg.Attempts.Raise(b.key(), e)
}

// AcceptsFallback reports whether the server can take a request without a lease. b may be nil.
func (b *Server) AcceptsFallback() bool {
	return b != nil && b.Ready() && (b.Available == nil || b.Available())
}

// authorize adds the server's own key to a request.
func (b *Server) authorize(h http.Header) {
	if b.Authorization == nil {
		return
	}
	if value := b.Authorization(); value != "" {
		h.Set("Authorization", value)
	}
}
