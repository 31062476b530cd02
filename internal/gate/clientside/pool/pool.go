// SPDX-License-Identifier: Apache-2.0

// Package pool is what a gate knows about the servers of a balanced group, and which of them a request
// gets.
//
// A [Pool] outlives requests. It polls the servers' gates for their reports (poll.go), says which
// servers work (pool.go), and lists its problems (status.go).
//
// A [Request] is one request's search for a server (request.go). It narrows and orders the servers
// (candidates.go), skips those whose errors rule them out (refusals.go), and takes a slot, for which
// it may have to wait in the pool's queue (slot.go). The caller makes the attempts.
package pool

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/queue"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/upstream"
)

const (
	// SilenceTime is how late a gate's report may be. After that, the gate is avoided, and its requests
	// are raced.
	SilenceTime = 300 * time.Millisecond
	// loadWindow is the time constant of a pool's average load.
	loadWindow = 30 * time.Second
)

// Pool is what a gate knows about the servers of a group that it balances. It comes straight from
// their gates, and so needs no quorum.
type Pool struct {
	cfg   *exchange.Config
	group string
	// local is nil unless this node has a server of the group.
	local *serverside.Server
	// gates polls the other members, and has their reports.
	gates *peers.Set
	// spills is set if a route has BalanceSpill.
	spills bool
	queue  *queue.Queue
	// lastUsed is when a request last chose a server, in Unix nanoseconds.
	lastUsed atomic.Int64
	// upgraded are the conversations that the version of a rollout has served.
	upgraded balance.Versions
	// cursor is where the next sweep of a large pool begins.
	cursor atomic.Int64
	// usualSize is the most servers that have lately worked at once. It includes those that restart.
	usualSize atomic.Int64
	// sessionTurn counts the sessions, which go to the servers in turn.
	sessionTurn atomic.Uint64

	// Only the watcher uses the next four fields.

	// refreshed is the time of the latest round of polls.
	refreshed time.Time
	// localIsFirst is set if this node had the first server at that time.
	localIsFirst bool
	// smallerFor is how long the pool has had servers since it last had its usualSize.
	smallerFor time.Duration
	// known has the members at that time, with their model versions.
	known map[string]string

	// mu guards the fields below.
	mu sync.Mutex
	// epoch is the latest lease that CheckLeased has seen.
	epoch uint64
	// epochSeen is when it first saw that lease.
	epochSeen time.Time
	// averageLoad is the moving average of the number of running and queued requests.
	averageLoad float64
}

// New returns the pool of a group that a route of cfg balances. local is the group's server on this
// node, or nil.
func New(cfg *exchange.Config, group string, local *serverside.Server, gates *peers.Set) *Pool {
	p := &Pool{cfg: cfg, group: group, local: local, gates: gates}
	p.spills = slices.ContainsFunc(cfg.Routes, func(route exchange.Policy) bool {
		return route.Group == group && route.Balance == exchange.BalanceSpill
	})
	p.queue = queue.New(queue.Config{
		Node:           cfg.Node,
		Limit:          cfg.Limits.Held,
		RoundTrip:      func(node string) time.Duration { return gates.RoundTrip(node, group) },
		ReportInterval: reportInterval,
	})
	p.cursor.Store(int64(rand.Int32())) //nolint:gosec // it only spreads the gates' polls
	return p
}

// members returns the nodes of the pool, whether or not they accept requests.
func (p *Pool) members() []string { return p.cfg.Cluster.Members(p.group) }

// version returns the model version of a node's server.
func (p *Pool) version(node string) string { return p.served(node, "").Version }

// served returns the model with which a node's server answers a request for a model's name.
func (p *Pool) served(node, name string) routing.Served {
	return p.cfg.Cluster.Served(p.group, node, name)
}

// HasModel reports whether a member could continue the output of a model, which a request has named.
func (p *Pool) HasModel(model routing.Served, name string) bool {
	return slices.ContainsFunc(p.members(), func(node string) bool { return model.Matches(p.served(node, name)) })
}

// host returns the host in the address of a node's gate, or "".
func (p *Pool) host(node string) string {
	peer, _ := p.cfg.Cluster.Peer(node)
	return routing.HostOf(peer.Address)
}

// Report returns a member's latest report.
func (p *Pool) Report(node string) balance.Report {
	if node == p.cfg.Node {
		return p.local.Report()
	}
	return p.gates.Report(node, p.group)
}

// Servers returns the members that accept requests, in priority order. It leaves out those that do
// not work, unless none does.
func (p *Pool) Servers() []balance.Server {
	members := p.members()
	servers := make([]balance.Server, 0, len(members))
	var troubled []balance.Server
	for _, node := range members {
		server := balance.Server{Node: node, Report: p.Report(node)}

		// A member of a large pool that has no report yet is assumed to accept requests. If it does
		// not, it refuses one and is then polled.
		remoteInLargePool := len(members) > smallPool && node != p.cfg.Node
		if remoteInLargePool && !server.Accepting && !p.gates.Known(node, p.group) {
			server.Report = balance.Assumed()
		}

		if !server.Accepting {
			continue
		}
		if p.isWorking(server) {
			servers = append(servers, server)
		} else {
			troubled = append(troubled, server)
		}
	}
	if len(servers) == 0 {
		servers = p.leastTroubled(troubled)
	} else if len(troubled) > 0 && !slices.ContainsFunc(servers, p.isInsider) {
		// Servers with other weights are no substitute.
		servers = append(p.leastTroubled(only(troubled, p.isInsider)), servers...)
	}
	return servers
}

// Working returns the servers that work, in priority order.
func (p *Pool) Working() []balance.Server { return only(p.Servers(), p.isWorking) }

// leastTroubled returns the servers to use if none works. Slow ones are best. A stall may be over in a
// moment, so stalled ones are better than those that are lost or whose answers are wrong.
func (p *Pool) leastTroubled(servers []balance.Server) []balance.Server {
	onlySlow := func(s balance.Server) bool { return s.Slowed && !s.Stalled && !p.Silent(s.Node) }
	mayRecover := func(s balance.Server) bool { return (!s.Wrong || s.Slowed) && !p.isLost(s) }
	switch {
	case slices.ContainsFunc(servers, onlySlow):
		return only(servers, onlySlow)
	case slices.ContainsFunc(servers, func(s balance.Server) bool { return s.Stalled && mayRecover(s) }):
		return only(servers, mayRecover)
	}
	return servers
}

// localIndex returns the position of this node among the servers, or -1.
func (p *Pool) localIndex(servers []balance.Server) int { return balance.Index(servers, p.cfg.Node) }

// Silent reports whether another node's gate is late with its report.
func (p *Pool) Silent(node string) bool {
	return p.gates.Silent(node, p.group, cmp.Or(p.cfg.ProbeTimeout, SilenceTime))
}

// Accepts reports whether a current report says that a node's server takes requests.
func (p *Pool) Accepts(node string) bool { return p.Report(node).Accepting && !p.Silent(node) }

// Works reports whether a node's server takes requests, and is not ejected.
func (p *Pool) Works(node string) bool {
	server := balance.Server{Node: node, Report: p.Report(node)}
	return server.Accepting && p.isWorking(server)
}

// GateLost reports whether another node's gate has failed to send its report. That is the same test
// as Silent, with a longer timeout.
func (p *Pool) GateLost(node string) bool {
	return p.gates.Silent(node, p.group, max(protocol.ReportTimeout, p.cfg.ProbeTimeout))
}

// isLost reports whether a server's gate is lost: see GateLost.
func (p *Pool) isLost(server balance.Server) bool { return p.GateLost(server.Node) }

// isWorking reports whether a server's engine makes progress, its answers are not wrong, and its
// gate is not silent.
func (p *Pool) isWorking(server balance.Server) bool {
	return !server.Stalled && !server.Wrong && !p.Silent(server.Node)
}

// avoidedWhileOthersWork reports whether a node's server has stalled or answers wrongly, while
// another works.
func (p *Pool) avoidedWhileOthersWork(node string) bool {
	report := p.Report(node)
	return (report.Stalled || report.Wrong) && slices.ContainsFunc(p.Servers(), p.isWorking)
}

// mayHaveReturned reports whether a primary is out of the pool only by a report from before its
// lease. After an outage, it would otherwise get all held requests.
func (p *Pool) mayHaveReturned(node string, epoch uint64) bool {
	p.mu.Lock()
	if epoch != p.epoch {
		p.epoch = epoch
		p.epochSeen = time.Now()
	}
	since := p.epochSeen
	p.mu.Unlock()
	return p.gates.Outdated(node, p.group, since) && !p.Report(node).Accepting && !p.Silent(node)
}

// ConfirmSilence reports whether a node's silence justifies moving its requests to one of others,
// which must not be empty. The silence may be a fault of this host's link, and then no remote
// server would do better. So either the local server is among the others, or one of them, the
// reference, must have answered its polls while the node did not.
func (p *Pool) ConfirmSilence(node string, others []balance.Server) bool {
	// A gate that refuses an old pass has responded. After a reload, its requests keep running.
	if errors.As(p.gates.PollError(node, p.group), new(upstream.PassError)) {
		return false
	}

	// Prefer a reference on another host than the silent node.
	reference := others[0].Node
	for _, other := range others {
		if p.host(other.Node) != p.host(node) {
			reference = other.Node
			break
		}
	}
	p.pollMember(reference, queuedInterval, queuedInterval)

	if p.localIndex(others) >= 0 {
		return true
	}
	return p.gates.SilentBeside(node, reference, p.group, cmp.Or(p.cfg.ProbeTimeout, SilenceTime))
}
