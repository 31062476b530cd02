// SPDX-License-Identifier: Apache-2.0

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

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/capability"
	"github.com/hastate/hastate/internal/gate/clientside/fallbackurl"
	"github.com/hastate/hastate/internal/gate/clientside/keynames"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Gate is the client side of a gate. It has the state that outlives a request.
type Gate struct {
	// KeyNames has the names of the clients' API keys. Only an application gate uses it.
	KeyNames *keynames.Cache

	cfg *exchange.Config
	// serverSide is the other half of this gate, which has the local model servers.
	serverSide *serverside.Gate
	// gates is what is known about the other gates.
	gates *peers.Set
	// pools has the pool of each balanced group. The map does not change.
	pools map[string]*pool.Pool
	// members lists the gates that an application gate may relay through.
	members func() []string
	metrics metrics
	// fallbackURLs carries requests to fallback URLs.
	fallbackURLs *fallbackurl.Sender
	// probes finds out what the servers can continue.
	probes *capability.Cache
	// turns has the primaryTurns of each group whose primary was asked.
	turns sync.Map
	// background has the goroutines of hedges and of parseAhead.
	background sync.WaitGroup
	// held counts the requests that wait for a primary.
	held atomic.Int64
	// holdMu serializes the increments of held, so that it never exceeds its limit.
	holdMu sync.Mutex
	// heldByGroup splits held. holdMu guards it.
	heldByGroup map[string]int
	logLimits   logLimits
	// standbyTurn rotates requests among the standbys.
	standbyTurn atomic.Uint64
}

// New returns the client side of a gate. It does no I/O. Only an application gate needs members.
func New(cfg *exchange.Config, serverSide *serverside.Gate, members func() []string) *Gate {
	g := &Gate{
		cfg:          cfg,
		serverSide:   serverSide,
		members:      members,
		heldByGroup:  map[string]int{},
		pools:        map[string]*pool.Pool{},
		fallbackURLs: fallbackurl.NewSender(cfg.Log),
		probes:       capability.NewCache(),
	}
	g.KeyNames = keynames.New(cfg, g.membersServingFirst)
	g.gates = peers.New(peers.Transport{Probe: cfg.Peers.Probe, Report: g.fetchReport})
	for _, route := range cfg.Routes {
		if route.Balance != "" && g.pools[route.Group] == nil {
			g.pools[route.Group] = pool.New(cfg, route.Group, serverSide.Server(route.Group), g.gates)
		}
	}
	g.initMetrics()
	return g
}

// Close ends the background work. Call it after the last request has ended.
func (g *Gate) Close() {
	g.background.Wait()
	g.KeyNames.Close()
	g.probes.Close()
	g.fallbackURLs.Close()
	g.gates.Close()
}

// Held returns how many requests wait for a primary.
func (g *Gate) Held() int64 { return g.held.Load() }

// HeldFor returns how many of them are for a group.
func (g *Gate) HeldFor(group string) int {
	g.holdMu.Lock()
	defer g.holdMu.Unlock()
	return g.heldByGroup[group]
}

// Pool returns the servers over which a group is balanced, and whether it is.
func (g *Gate) Pool(group string) (_ []balance.Server, balanced bool) {
	if pool := g.pools[group]; pool != nil {
		return pool.Servers(), true
	}
	return nil, false
}

// Queued returns how many requests wait for a slot in a group's pool, and whether it has one.
func (g *Gate) Queued(group string) (_ int, balanced bool) {
	if pool := g.pools[group]; pool != nil {
		return pool.Queued(), true
	}
	return 0, false
}

// Mixed returns a function that reports whether a group's pool serves adapters. It returns nil if
// the group has no pool.
func (g *Gate) Mixed(group string) func() bool {
	pool := g.pools[group]
	if pool == nil {
		return nil
	}
	return pool.ServesAdapters
}

// MayStore reports whether a server of a group might keep a response for a later request.
func (g *Gate) MayStore(group string) bool {
	servers, _ := g.Pool(group)
	if len(servers) == 0 {
		return true // no report rules it out
	}
	return slices.ContainsFunc(servers, func(s balance.Server) bool { return !s.StoresNothing })
}

// Ready returns nil if a request for a group could be forwarded now: to its pool, to a fallback
// target, or to its primary. Otherwise it returns the reason.
func (g *Gate) Ready(ctx context.Context, group string) error {
	if pool := g.pools[group]; pool != nil && pool.Reachable() {
		return nil
	}
	const urlAllowed = true
	for _, route := range g.cfg.Routes {
		if route.Group == group && route.Fallback != nil && g.hasFallback(&route, urlAllowed) {
			return nil
		}
	}
	_, err := g.CheckPrimary(ctx, group)
	return err
}

// CheckPrimary returns an error unless a group's primary can be reached: it is on this node, or its
// gate responds. local says which.
func (g *Gate) CheckPrimary(ctx context.Context, group string) (local bool, _ error) {
	const namedByClient = false
	primary, failure := g.choosePrimary(group, namedByClient)
	if failure != nil {
		return false, failure
	}
	if primary.local != nil {
		return true, nil
	}
	if err := g.gates.Check(ctx, primary.node, upstream.DialTimeout); err != nil {
		return false, fmt.Errorf("the gate of the primary %s is unreachable: %w", primary.node, err)
	}
	return false, nil
}

// fetchReport asks another gate about its model server.
func (g *Gate) fetchReport(ctx context.Context, node, group string) (balance.Report, error) {
	endpoint := g.cfg.Peers.Endpoint(node, group, protocol.HeaderReport, "1")
	timeout := max(protocol.PollTimeout, g.cfg.ProbeTimeout)
	_, body, err := endpoint.Do(ctx, timeout, http.MethodGet, "/", nil)
	if g.cfg.IsApp { // a member may poll only one host, and have a server of its own to go to
		g.cfg.Peers.NotePoll(err)
	}

	failure, ok := errors.AsType[*protocol.Failure](err)
	if ok && failure.Started && errors.Is(err, context.DeadlineExceeded) {
		g.cfg.Peers.NoteTimeout(node)
	}

	var report balance.Report
	if jsonscan.TooDeep(body) {
		return report, jsonscan.ErrTooDeep
	}
	if err != nil {
		return report, err
	}
	err = json.Unmarshal(body, &report)
	return report, err
}
