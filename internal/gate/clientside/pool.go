// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/upstream"
)

const (
	// A gate whose report is late by silenceTime is avoided, and its requests are raced.
	silenceTime = 300 * time.Millisecond
	// loadWindow is the time constant of a pool's average load.
	loadWindow = 30 * time.Second
)

// pool is what a gate knows about the servers of a group that it balances. It comes straight from
// their gates, and so needs no quorum.
type pool struct {
	cfg   *exchange.Config
	group string
	// local is nil unless this node has a server of the group.
	local *serverside.Server
	// gates polls the other members, and has their reports.
	gates *peers.Set
	// spills is set if a route has BalanceSpill.
	spills bool
	queue  queue
	// lastUsed is when a request last chose a server, in Unix nanoseconds.
	lastUsed atomic.Int64
	// upgraded are the conversations that the version of a rollout has served.
	upgraded balance.Versions
	// cursor is where the next sweep of a large pool begins.
	cursor atomic.Int64
	// usualSize is the most servers that have lately worked at once. It includes those that restart.
	usualSize atomic.Int64
	// outageEnded is when a held request last got a server after an outage, in Unix nanoseconds.
	outageEnded atomic.Int64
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
	// epoch is the latest lease that checkLeased has seen.
	epoch uint64
	// epochSeen is when it first saw that lease.
	epochSeen time.Time
	// averageLoad is the moving average of the number of running and queued requests.
	averageLoad float64
}

// newPools returns a pool for each group that a route balances.
func newPools(cfg *exchange.Config, serverSide *serverside.Gate, gates *peers.Set) map[string]*pool {
	pools := map[string]*pool{}
	for _, route := range cfg.Routes {
		if route.Balance == "" {
			continue
		}
		groupPool := pools[route.Group]
		if groupPool == nil {
			groupPool = &pool{
				cfg:   cfg,
				group: route.Group,
				local: serverSide.Server(route.Group),
				gates: gates,
				queue: newQueue(),
			}
			groupPool.cursor.Store(int64(rand.Int32())) //nolint:gosec // it only spreads the gates' polls
			pools[route.Group] = groupPool
		}
		if route.Balance == exchange.BalanceSpill {
			groupPool.spills = true
		}
	}
	return pools
}

// members returns the nodes of the pool, whether or not they accept requests.
func (p *pool) members() []string { return p.cfg.Cluster.Members(p.group) }

// version returns the model version of a node's server.
func (p *pool) version(node string) string { return p.cfg.Cluster.Model(p.group, node) }

// hasVersion reports whether a member has a model version.
func (p *pool) hasVersion(version string) bool {
	return slices.ContainsFunc(p.members(), func(node string) bool { return p.version(node) == version })
}

// host returns the host in the address of a node's gate, or "".
func (p *pool) host(node string) string {
	peer, _ := p.cfg.Cluster.Peer(node)
	return routing.HostOf(peer.Address)
}

// target returns the target for a member of the pool.
func (p *pool) target(node string) target {
	if node == p.cfg.Node {
		return target{local: p.local, balanced: true}
	}
	return target{node: node, balanced: true}
}

// report returns a member's latest report.
func (p *pool) report(node string) balance.Report {
	if node == p.cfg.Node {
		return p.local.Report()
	}
	return p.gates.Report(node, p.group)
}

// servers returns the members that accept requests, in priority order. It leaves out those that do
// not work, unless none does.
func (p *pool) servers() []balance.Server {
	members := p.members()
	servers := make([]balance.Server, 0, len(members))
	var troubled []balance.Server
	for _, node := range members {
		server := balance.Server{Node: node, Report: p.report(node)}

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
	}
	balance.MarkDegraded(servers)
	return servers
}

// leastTroubled returns the servers to use if none works. Slow ones are best. A stall may be over in a
// moment, so stalled ones are better than those that are lost or whose answers are wrong.
func (p *pool) leastTroubled(servers []balance.Server) []balance.Server {
	onlySlow := func(s balance.Server) bool { return s.Slowed && !s.Stalled && !p.silent(s.Node) }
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
func (p *pool) localIndex(servers []balance.Server) int { return indexOfNode(servers, p.cfg.Node) }

// indexOfNode returns the position of a node among the servers, or -1.
func indexOfNode(servers []balance.Server, node string) int {
	return slices.IndexFunc(servers, func(s balance.Server) bool { return s.Node == node })
}

// silent reports whether another node's gate is late with its report.
func (p *pool) silent(node string) bool {
	return p.gates.Silent(node, p.group, cmp.Or(p.cfg.ProbeTimeout, silenceTime))
}

// accepts reports whether a current report says that a node's server takes requests.
func (p *pool) accepts(node string) bool { return p.report(node).Accepting && !p.silent(node) }

// gateLost reports whether another node's gate has failed to send its report. That is the same test
// as silent, with a longer timeout.
func (p *pool) gateLost(node string) bool {
	return p.gates.Silent(node, p.group, max(protocol.ReportTimeout, p.cfg.ProbeTimeout))
}

// isLost reports whether a server's gate is lost: see gateLost.
func (p *pool) isLost(server balance.Server) bool { return p.gateLost(server.Node) }

// isWorking reports whether a server's engine makes progress, its answers are not wrong, and its
// gate is not silent.
func (p *pool) isWorking(server balance.Server) bool {
	return !server.Stalled && !server.Wrong && !p.silent(server.Node)
}

// avoidedWhileOthersWork reports whether a node's server has stalled or answers wrongly, while
// another works.
func (p *pool) avoidedWhileOthersWork(node string) bool {
	report := p.report(node)
	return (report.Stalled || report.Wrong) && slices.ContainsFunc(p.servers(), p.isWorking)
}

// checkLeased returns why a balanced request should wait for the pool instead of going to the
// primary, or nil. Under the lease, it could not be raced, and no capacity would apply.
func (p *pool) checkLeased(call *call, primary target) *protocol.Failure {
	node := primary.name(p.cfg.Node)
	// A spare may become the primary before its first report. Only held and refused requests wait for that.
	isRetry := call.Result.Retries > 0 || len(call.balancing.full) > 0
	awaitsFirstReport := isRetry && primary.local == nil && !p.gates.Known(node, p.group)
	if p.mayHaveReturned(node, primary.epoch) || awaitsFirstReport {
		p.pollMember(node, 0, 0)
		return noPrimary()
	}
	if p.avoidedWhileOthersWork(node) {
		return unavailable(exchange.ErrStalled.Error())
	}
	if p.silent(node) && slices.ContainsFunc(p.servers(), p.isWorking) {
		return unavailable(exchange.ErrUnresponsive.Error())
	}
	// A member that is out of service now may be back when this one hangs.
	hasOthers := len(p.members()) > 1 || p.cfg.Cluster.Primary(p.group).HasSpare
	if call.alternatives.avoids(p.target(node)) && p.report(node).Accepting && hasOthers {
		return unavailable("all model servers have just failed the request")
	}
	return nil
}

// mayHaveReturned reports whether a primary is out of the pool only by a report from before its
// lease. After an outage, it would otherwise get all held requests.
func (p *pool) mayHaveReturned(node string, epoch uint64) bool {
	p.mu.Lock()
	if epoch != p.epoch {
		p.epoch = epoch
		p.epochSeen = time.Now()
	}
	since := p.epochSeen
	p.mu.Unlock()
	return p.gates.Outdated(node, p.group, since) && !p.report(node).Accepting && !p.silent(node)
}

// confirmSilence reports whether a node's silence justifies moving its requests to one of others,
// which must not be empty. The silence may be a fault of this host's link, and then no remote
// server would do better. So either the local server is among the others, or one of them, the
// reference, must have answered its polls while the node did not.
func (p *pool) confirmSilence(node string, others []balance.Server) bool {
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
	return p.gates.SilentBeside(node, reference, p.group, cmp.Or(p.cfg.ProbeTimeout, silenceTime))
}
