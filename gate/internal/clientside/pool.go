// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/peers"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/serverside"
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
	gates *peers.Set
	// spills is set if a route has BalanceSpill.
	spills bool
	queue  queue
	// used is when a request last chose a server, in Unix nanoseconds.
	used atomic.Int64
	// upgraded are the conversations that the version of a rollout has served.
	upgraded balance.Versions
	// cursor is where the next sweep of a large pool begins.
	cursor atomic.Int64
	// refreshed, first and known belong to the watcher. first is set if this node had the first
	// server at that time, and known has the members with their versions.
	first     bool
	refreshed time.Time
	known     map[string]string

	// mu guards load, the average number of running requests.
	mu   sync.Mutex
	load float64
}

func newPools(cfg *exchange.Config, server *serverside.Gate, gates *peers.Set) map[string]*pool {
	pools := map[string]*pool{}
	for _, r := range cfg.Routes {
		if r.Balance != "" && pools[r.Group] == nil {
			pools[r.Group] = &pool{
				cfg:   cfg,
				group: r.Group,
				local: server.Server(r.Group),
				gates: gates,
				queue: newQueue(),
			}
			pools[r.Group].cursor.Store(int64(rand.Int32())) //nolint:gosec // it spreads the gates
		}
		if r.Balance == exchange.BalanceSpill {
			pools[r.Group].spills = true
		}
	}
	return pools
}

func (p *pool) members() []string { return p.cfg.Cluster.Members(p.group) }

func (p *pool) version(node string) string { return p.cfg.Cluster.Model(p.group, node) }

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

// silent reports whether another node's gate is late with its report.
func (p *pool) silent(node string) bool {
	return p.gates.Silent(node, p.group, cmp.Or(p.cfg.ProbeTimeout, silenceTime))
}

// lost reports whether another node's gate has failed to send its report.
func (p *pool) lost(node string) bool {
	return p.gates.Silent(node, p.group, max(protocol.ReportTimeout, p.cfg.ProbeTimeout))
}

func (p *pool) isLost(s balance.Server) bool { return p.lost(s.Node) }

// shunsStalled reports whether a node's engine has stalled while another server works.
func (p *pool) shunsStalled(node string) bool {
	return p.report(node).Stalled &&
		slices.ContainsFunc(p.servers(), func(s balance.Server) bool { return !s.Stalled && !p.silent(s.Node) })
}

// confirmSilence reports whether a silent gate is at fault, and not this host's link. One of others
// must show that.
func (p *pool) confirmSilence(node string, others []balance.Server) bool {
	other := others[max(0, slices.IndexFunc(others, func(s balance.Server) bool {
		return p.host(s.Node) != p.host(node)
	}))].Node
	p.pollMember(other, queuedInterval, queuedInterval)
	return p.rank(others) >= 0 || p.gates.SilentBeside(node, other, p.group, cmp.Or(p.cfg.ProbeTimeout, silenceTime))
}

// servers returns the members that accept requests, in priority order. It leaves out silent and
// stalled ones, unless all are.
func (p *pool) servers() (servers []balance.Server) {
	var troubled []balance.Server
	members := p.members()
	servers = make([]balance.Server, 0, len(members))
	for _, node := range members {
		s := balance.Server{Node: node, Report: p.report(node)}
		if len(members) > smallPool && !s.Accepting && node != p.cfg.Node && !p.gates.Known(node, p.group) {
			s.Report = balance.Assumed() // if that is wrong, it refuses the request and is polled
		}
		if s.Accepting && (s.Stalled || p.silent(node)) {
			troubled = append(troubled, s)
		} else if s.Accepting {
			servers = append(servers, s)
		}
	}
	if len(servers) == 0 {
		servers = troubled
	}
	balance.MarkDegraded(servers)
	return servers
}

// problems are what an operator should fix.
func (p *pool) problems() (lines []string) {
	servers := p.servers()
	group := p.group
	if p.local.Report().Stalled {
		lines = append(lines, fmt.Sprintf("the engine of group %s on %s makes no progress, "+
			"so its requests go to other servers if there are any: check its log",
			group, p.cfg.Node))
	}
	if !p.reportsStatus(servers) {
		return lines
	}
	for i, s := range servers {
		if s.Degraded != "" {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s %s, and gets less traffic: "+
				"check that host, or lower its --instance-weight",
				group, s.Node, s.Degraded))
		}
		if p.spills && s.Capacity == 0 && i < len(servers)-1 {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s reports no capacity, "+
				"so requests may never spill over: set --instance-capacity there",
				group, s.Node))
		}
	}
	p.mu.Lock()
	load := int(math.Round(p.load))
	p.mu.Unlock()
	if largest, left, ok := balance.Reserve(servers); ok && load > left {
		lines = append(lines, fmt.Sprintf("group %s averages %d concurrent requests, "+
			"but has capacity for %d if %s is lost: add a server or reduce the load",
			group, load, left, largest))
	}
	return lines
}

// warnings names the differences between the group's servers that cost it capacity. They are the
// same at every gate.
func (p *pool) warnings() (lines []string) {
	all := p.servers()
	members := p.members()
	if len(all) == 0 || !p.reportsStatus(all) {
		return nil
	}
	for _, difference := range balance.Differences(all) {
		lines = append(lines, fmt.Sprintf("group %s has %s: configure all of them alike", p.group, difference))
	}
	for _, node := range p.cfg.Cluster.Standbys(p.group) {
		own := p.version(node)
		common := p.version(all[0].Node)
		if own != common && !slices.Contains(members, node) {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s gets no requests, "+
				"because it has model %.100q and the pool has %.100q: "+
				"load that model there, or give the server a --group of its own",
				p.group, node,
				strings.TrimSuffix(own, ":"), strings.TrimSuffix(common, ":")))
		}
	}
	return lines
}
