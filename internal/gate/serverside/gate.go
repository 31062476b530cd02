// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/aborts"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/upstream"
	"github.com/hastate/hastate/internal/gate/warm"
	"github.com/hastate/hastate/internal/reload"
)

// Gate is the server side of one gate. It has the model servers of this node.
type Gate struct {
	// Transports have the connections to the local servers.
	Transports upstream.Transports
	// Warmer sends prompts to the servers that may get their conversations next.
	Warmer *warm.Warmer

	cfg *exchange.Config
	// servers has the local server of each group. The map does not change after New.
	servers   map[string]*Server
	appDrains appDrains
	// quiesced is set while a reload keeps new requests from all leases.
	quiesced atomic.Bool
	// counts are shared with the node's other processes. Run sets them, and they may be nil.
	counts atomic.Pointer[reload.SharedCounts]
	// warmings counts the running warming requests from other gates.
	warmings atomic.Int64
	// crashChecks has the goroutines that confirm a crash and report it to other gates.
	crashChecks sync.WaitGroup
}

// New returns the server side of a gate. It does no I/O. Warming pauses while overloaded returns
// true.
func New(cfg *exchange.Config, instances []Instance, warming warm.Limits, overloaded func() bool) *Gate {
	g := &Gate{cfg: cfg, servers: map[string]*Server{}}

	var addresses []upstream.Server
	for _, instance := range instances {
		server := &Server{
			gate:           g,
			aborts:         aborts.New(instance.Kind),
			capacityWanted: make(chan struct{}, 1),
			slots:          newSlots(instance),
		}
		server.Instance = server.untilRetired(instance)
		g.servers[instance.Group] = server
		addresses = append(addresses, upstream.Server{
			Address:     instance.Address,
			GRPCAddress: instance.GRPCAddress,
			TLS:         instance.TLS,
		})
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
// reload has passed it to the next process. If it keeps its role, its running attempts go on.
func (s *Server) untilRetired(live Instance) Instance {
	// After a reload, the old process follows the routes of the new one.
	g := s.gate
	retired := g.cfg.Cluster.Following
	knowsLease := func() bool { return !retired() || s.keepsRole.Load() }

	wrapped := live
	wrapped.Ready = func() bool {
		return !retired() && live.Ready()
	}
	wrapped.Lease = func() (uint64, bool) {
		epoch, ok := live.Lease()
		return epoch, ok && !g.quiesced.Load() && !retired()
	}
	wrapped.Holds = func(epoch uint64) bool {
		return knowsLease() && live.Holds(epoch)
	}
	wrapped.AwaitLease = func(ctx context.Context, epoch uint64) bool {
		return knowsLease() && live.AwaitLease != nil && live.AwaitLease(ctx, epoch)
	}
	return wrapped
}

// Server returns the local server of a group, or nil.
func (g *Gate) Server(group string) *Server { return g.servers[group] }

// Run polls the servers and sends warming requests until ctx ends.
func (g *Gate) Run(ctx context.Context) {
	g.counts.Store(reload.CountsFromContext(ctx))
	var tasks sync.WaitGroup
	for _, server := range g.servers {
		tasks.Go(func() { server.watchCapacity(ctx) })
		tasks.Go(func() { server.probeLoad(ctx) })
	}
	g.Warmer.Run(ctx)
	tasks.Wait()
}

// Close waits for warming requests and crash checks, and closes the connections to the servers. It
// is called after the last request.
func (g *Gate) Close() {
	retry.PollFor(context.Background(), upstream.DialTimeout, time.Millisecond, func() bool {
		return g.warmings.Load() == 0
	})
	g.crashChecks.Wait()
	for _, server := range g.servers {
		server.keepsBalanced.Store(false)
		server.shareKept() // the process may live on, as the parent of later ones
	}
	g.Transports.Close()
}

// Check turns the servers' health into events. The gate calls it at least every 250 ms.
func (g *Gate) Check(now time.Time) {
	const canceledGrace = 250 * time.Millisecond

	for _, server := range g.servers {
		running := g.cfg.Attempts.At(server.key())
		server.overtaken.update(server, running, now)
		server.shareKept()
		if len(running) == 0 {
			continue
		}

		server.observeWork(running, now)
		if server.lostRole() {
			server.Raise(exchange.Event{Event: attempts.LeaseEnded})
		}
		if server.status().Failed {
			server.Raise(exchange.Event{Event: attempts.ServerFailed})
		}

		// Remove the attempts that were canceled a while ago. The server no longer runs them. They
		// are still in the table only because their clients do not read, which must not delay a
		// drain.
		for _, attempt := range running {
			if attempt.CanceledBefore(now.Add(-canceledGrace)) {
				g.cfg.Attempts.Remove(attempt)
			}
		}
	}
}

// Channel returns a channel for the gate's own requests to the local server of an attempt.
func (g *Gate) Channel(attempt *http.Request) upstream.Channel {
	channel := upstream.Channel{
		Through: g.Transports.HTTP1,
		Limit:   g.cfg.Limits.KeptBody,
		Checks:  &g.cfg.HealthChecks,
	}
	return channel.ForAttempt(attempt)
}
