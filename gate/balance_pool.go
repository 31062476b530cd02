// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/balance"
)

const (
	// headerReport asks another gate for a balance.Report.
	headerReport = "X-Ha-Report"
	// A gate that sends no report within reportTimeout gets no requests until it does.
	reportInterval, reportTimeout = 250 * time.Millisecond, time.Second
	// loadWindow is the time constant of a pool's average load.
	loadWindow = 30 * time.Second
)

// pool is what a gate knows about the servers of a group that it balances. It comes straight from
// their gates, and so needs no quorum.
type pool struct {
	// spills is set if a route has BalanceSpill.
	spills bool

	// mu guards the fields below.
	mu      sync.Mutex
	reports map[string]balance.Report
	polling map[string]bool
	load    float64
}

func newPools(s *Settings) map[string]*pool {
	pools := map[string]*pool{}
	for _, r := range s.allRoutes() {
		if r.Balance != "" && pools[r.Group] == nil {
			pools[r.Group] = &pool{reports: map[string]balance.Report{}, polling: map[string]bool{}}
		}
		if r.Balance == BalanceSpill {
			pools[r.Group].spills = true
		}
	}
	return pools
}

func (g *Gate) members(group string) []string {
	if g.cfg.Members != nil {
		return g.cfg.Members(group)
	}
	return slices.DeleteFunc(append([]string{g.cfg.Cluster.Primary(group).Node}, g.candidates(group)...), func(node string) bool { return node == "" })
}

// servers returns the members of a balanced group that accept requests, in priority order.
func (g *Gate) servers(group string) (servers []balance.Server) {
	p, members, own := g.pools[group], g.members(group), g.local[group].report()
	p.mu.Lock()
	p.reports[g.cfg.Node] = own
	for _, node := range members {
		if r := p.reports[node]; r.Accepting {
			servers = append(servers, balance.Server{Node: node, Report: r})
		}
	}
	p.mu.Unlock()
	balance.MarkDegraded(servers)
	return servers
}

// watchPool keeps a pool's reports current until ctx ends.
func (g *Gate) watchPool(ctx context.Context, group string) {
	var polls sync.WaitGroup
	defer polls.Wait()
	p := g.pools[group]
	every(ctx, reportInterval, func() {
		load, members := balance.Load(g.servers(group)), g.members(group)
		p.mu.Lock()
		defer p.mu.Unlock()
		p.load += (float64(load) - p.load) * float64(reportInterval) / float64(loadWindow)
		for node, r := range p.reports {
			if r.Running > 0 {
				members = append(members, node) // a former member may yet drain or hang
			}
		}
		for _, node := range members {
			if !p.polling[node] {
				p.polling[node] = true
				polls.Go(func() { g.poll(ctx, group, node) })
			}
		}
	})
}

// poll updates a server's report. If it drains or its host hangs, this gate's requests move to the others.
func (g *Gate) poll(ctx context.Context, group, node string) {
	report, err := g.fetchReport(ctx, group, node)
	p, hung := g.pools[group], errors.Is(err, context.DeadlineExceeded)
	p.mu.Lock()
	p.reports[node] = report
	delete(p.polling, node)
	p.mu.Unlock()
	if !hung && !report.Draining {
		return
	}
	t, others := g.balancedAt(group, node), g.servers(group)
	if len(others) == 0 {
		return
	}
	model := g.modelOf(group, others[0].Node)
	for _, x := range g.runningAt(group, t) {
		x.mu.Lock()
		s := x.stream
		x.mu.Unlock()
		if since := x.since.Load(); hung && since != 0 && time.Since(time.Unix(0, since)) >= reportTimeout/2 {
			g.cancelAt(x, t, true)
		} else if !hung && s != nil {
			s.move(model, drainMove)
		}
	}
}

// runningAt returns the requests at a balanced target.
func (g *Gate) runningAt(group string, t target) (running []*exchange) {
	if t.local != nil {
		return t.local.slots.exchanges()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for x, r := range g.remote {
		if x.Group == group && r.target == t {
			running = append(running, x)
		}
	}
	return running
}

func (g *Gate) fetchReport(ctx context.Context, group, node string) (report balance.Report, err error) {
	if node == g.cfg.Node {
		return g.local[group].report(), nil
	}
	peer, _ := g.cfg.Cluster.Peer(node) // the dial fails if it is unknown
	c := sideChannel{through: g.peers.http1, address: peer.poolName(node), limit: bufferBytes, header: http.Header{
		headerPass: {peer.Pass}, headerGroup: {group}, headerReport: {"1"},
		headerEpoch: {strconv.FormatUint(math.MaxUint64, 10)}, // makes an older gate refuse it
	}}
	_, body, err := c.do(ctx, max(reportTimeout, g.cfg.probeTimeout), http.MethodGet, "/", nil)
	if err == nil {
		err = json.Unmarshal(body, &report)
	}
	return report, err
}

// serveReport serves another gate's request for a report, and reports whether r is one.
func (g *Gate) serveReport(w http.ResponseWriter, r *http.Request) bool {
	if r.Header.Get(headerReport) == "" || !g.fromGate(r) {
		return false
	}
	_ = json.NewEncoder(w).Encode(g.local[r.Header.Get(headerGroup)].report()) // the other gate asks again
	return true
}

// poolProblems are those of a balanced group. They are the same at every gate, so of the gates that
// are members only the first reports them.
func (g *Gate) poolProblems(group string) (lines []string) {
	p, servers := g.pools[group], g.servers(group)
	if slices.IndexFunc(servers, func(s balance.Server) bool { return s.Node == g.cfg.Node }) > 0 {
		return nil
	}
	for i, s := range servers {
		if s.Degraded != "" {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s %s, and gets less traffic: check that host, or lower its --instance-weight", group, s.Node, s.Degraded))
		}
		if p.spills && s.Capacity == 0 && i < len(servers)-1 {
			lines = append(lines, fmt.Sprintf("the model server of group %s on %s reports no capacity, so requests may never spill over: set --instance-capacity there", group, s.Node))
		}
	}
	p.mu.Lock()
	load := int(math.Round(p.load))
	p.mu.Unlock()
	if largest, left, ok := balance.Reserve(servers); ok && load > left {
		lines = append(lines, fmt.Sprintf("group %s averages %d concurrent requests, but has capacity for %d if %s is lost: add a server or reduce the load", group, load, left, largest))
	}
	return lines
}
