// SPDX-License-Identifier: Apache-2.0

// Package clientside is the half of a gate that works for clients. It chooses a server, holds and
// queues requests, retries and races them, and resumes their streams.
package clientside

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/peers"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/serverside"
	"github.com/hastate/hastate/gate/internal/upstream"
)

// Gate has what outlives a request.
type Gate struct {
	cfg    *exchange.Config
	server *serverside.Gate
	// gates is what is known about the other gates.
	gates *peers.Set
	pools map[string]*pool
	// members lists the gates that an application gate may relay through.
	members func() []string
	metrics metrics
	// external carries requests to fallback URLs. urlWarning limits how often their failures are
	// logged.
	external   *http.Transport
	urlWarning rate.Sometimes
	prefills   prefillProbes
	// forcedUsage has a bool for each group that ProbeUsage has checked.
	forcedUsage sync.Map
	// background has the goroutines of second attempts and of parseAhead.
	background sync.WaitGroup
	// held counts the requests that wait for a primary. holdMu serializes increments.
	held   atomic.Int64
	holdMu sync.Mutex
	// turn selects the next standby.
	turn atomic.Uint64
}

// New does no I/O. members is needed only by an application gate.
func New(cfg *exchange.Config, server *serverside.Gate, members func() []string) *Gate {
	g := &Gate{
		cfg:        cfg,
		server:     server,
		members:    members,
		external:   newURLTransport(),
		urlWarning: rate.Sometimes{Interval: time.Minute},
	}
	g.prefills.byKey = map[prefillKey]*prefillProbe{}
	g.gates = peers.New(peers.Transport{Probe: cfg.Peers.Probe, Report: g.fetchReport})
	g.pools = newPools(cfg, server, g.gates)
	g.initMetrics()
	return g
}

// Close follows the last request.
func (g *Gate) Close() {
	g.background.Wait()
	g.prefills.close()
	g.external.CloseIdleConnections()
	g.gates.Close()
}

// Held is how many requests wait for a primary.
func (g *Gate) Held() int64 { return g.held.Load() }

// Pool returns the servers over which a group is balanced, and whether it is.
func (g *Gate) Pool(group string) (_ []balance.Server, balanced bool) {
	if p := g.pools[group]; p != nil {
		return p.servers(), true
	}
	return nil, false
}

// Queued is how many requests wait for a place in a group's pool, and whether it has one.
func (g *Gate) Queued(group string) (_ int, balanced bool) {
	if p := g.pools[group]; p != nil {
		return p.queue.length(), true
	}
	return 0, false
}

// Mixed returns a function that reports whether a group's pool serves adapters, or nil without a
// pool.
func (g *Gate) Mixed(group string) func() bool {
	p := g.pools[group]
	if p == nil {
		return nil
	}
	return func() bool {
		p.poll(reportInterval, busyInterval(reportInterval, len(p.members())))
		return balance.AnyMixed(p.servers())
	}
}

// MayStore reports whether a server of a group might keep a response for a later request.
func (g *Gate) MayStore(group string) bool {
	pool, _ := g.Pool(group)
	return len(pool) == 0 || slices.ContainsFunc(pool, func(s balance.Server) bool { return !s.StoresNothing })
}

// Problems returns what an operator should fix about the pools.
func (g *Gate) Problems() (lines []string) {
	for _, p := range g.pools {
		lines = append(lines, p.problems()...)
	}
	return lines
}

// Ready returns why a request for a group could not be forwarded now, or nil.
func (g *Gate) Ready(ctx context.Context, group string) error {
	if p := g.pools[group]; p != nil && p.reachable() {
		return nil
	}
	for _, r := range g.cfg.Routes {
		if r.Group == group && r.Fallback != nil {
			if _, usable := g.fallbackTarget(&r, nil, true, true); usable {
				return nil
			}
		}
	}
	_, err := g.CheckPrimary(ctx, group)
	return err
}

// CheckPrimary fails unless a group's primary is local, or its gate responds.
func (g *Gate) CheckPrimary(ctx context.Context, group string) (local bool, _ error) {
	t, f := g.choosePrimary(group, false)
	if f != nil {
		return false, f
	}
	if t.local != nil {
		return true, nil
	}
	if err := g.gates.Check(ctx, t.node, upstream.DialTimeout); err != nil {
		return false, fmt.Errorf("the gate of the primary %s is unreachable: %w", t.node, err)
	}
	return false, nil
}

// fetchReport asks another gate about its model server.
func (g *Gate) fetchReport(ctx context.Context, node, group string) (report balance.Report, err error) {
	_, body, err := g.cfg.Peers.Endpoint(node, group, protocol.HeaderReport, "1").Do(
		ctx,
		max(protocol.PollTimeout, g.cfg.ProbeTimeout),
		http.MethodGet,
		"/",
		nil,
	)
	if f, ok := errors.AsType[*protocol.Failure](err); ok && f.Started && errors.Is(err, context.DeadlineExceeded) {
		g.cfg.Peers.HTTP1.CloseIdleConnections() // this host may have a new address, which no old connection survives
	}
	if jsonscan.TooDeep(body) {
		err = jsonscan.ErrTooDeep
	} else if err == nil {
		err = json.Unmarshal(body, &report)
	}
	return report, err
}
