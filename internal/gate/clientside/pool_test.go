// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// polledPool is a pool of full servers, whose load differs in every report. It needs synctest.
type polledPool struct {
	*pool
	nodes    []string
	polls    atomic.Int64
	draining atomic.Bool
}

func newPolledPool(t *testing.T, size int) *polledPool {
	t.Helper()
	p := &polledPool{}
	for i := range size {
		p.nodes = append(p.nodes, strconv.Itoa(i))
	}
	gates := peers.New(peers.Transport{Report: func(context.Context, string, string) (balance.Report, error) {
		return balance.Report{Accepting: !p.draining.Load(), Weight: 1, Window: 1, Running: int(p.polls.Add(1))}, nil
	}})
	t.Cleanup(func() {
		gates.Close()
		if gates.Sent() != p.polls.Load() {
			t.Errorf("%d of %d polls were counted", gates.Sent(), p.polls.Load())
		}
	})
	cfg := configOf(new(cluster))
	cfg.Cluster.Live.Members = func(string) []string { return p.nodes }
	p.pool = &pool{cfg: cfg, gates: gates, queue: newQueue()}
	return p
}

// run acts as the watcher for d, and returns the polls per second.
func (p *polledPool) run(d, step time.Duration, each func(*pool)) float64 {
	before := p.polls.Load()
	for range d / step {
		wait.Elapse(step)
		each(p.pool)
		p.refresh(time.Now())
		synctest.Wait()
	}
	return float64(p.polls.Load()-before) / d.Seconds()
}

func TestPool_PollsDoNotGrowWithSize(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		step time.Duration
		most float64
		each func(*pool)
	}{
		"idle":          {time.Second, 0.4, func(*pool) {}},
		"health checks": {time.Second, 1.4, func(p *pool) { p.reachable() }},
		"requests":      {reportInterval, 8, func(p *pool) { p.lastUsed.Store(time.Now().UnixNano()) }},
		"streams": {reportInterval, 8, func(p *pool) {
			for _, node := range p.members() {
				p.pollRunning(node, nil, time.Now())
			}
		}},
		"queue": {queuedInterval, 40, func(p *pool) { p.enqueue(&ticket{}, true) }},
	} {
		for _, size := range []int{2, 32} {
			synctest.Test(t, func(t *testing.T) {
				p := newPolledPool(t, size)
				for _, node := range p.nodes {
					p.pollMember(node, 0, 0)
				}
				p.run(320*c.step, c.step, c.each)
				if got := p.run(320*c.step, c.step, c.each); got == 0 || got > c.most {
					t.Errorf("%s, %d servers: %v polls per second, want at most %v", name, size, got, c.most)
				}
			})
		}
	}
}

// The first polls of a gate, and those while no server accepts requests, are not spared by a long
// interval.
func TestPool_PollsDoNotGrowAtTheStartOrInAnOutage(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		most float64
		each func(*pool)
	}{
		"idle":          {0.3, func(*pool) {}},
		"health checks": {4.3, func(p *pool) { p.reachable() }},
		"requests":      {4 * maxPolls, func(p *pool) { p.lastUsed.Store(time.Now().UnixNano()) }},
	} {
		for _, outage := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				p := newPolledPool(t, 128)
				p.draining.Store(outage)
				if len(p.servers()) != 128 {
					t.Errorf("a new gate would use %d servers", len(p.servers()))
				}
				if got := p.run(20*time.Second, reportInterval, c.each); got == 0 || got > c.most {
					t.Errorf("%s, outage %v: %v polls per second, want at most %v", name, outage, got, c.most)
				}
			})
		}
	}
}

func TestPool_PollsSoonAfterChange(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*polledPool){
		"refusal":     func(p *polledPool) { p.release(slot{node: "0"}) },
		"request":     func(p *polledPool) { p.lastUsed.Store(time.Now().UnixNano()) },
		"new version": func(p *polledPool) { p.cfg.Cluster.Live.Model = func(_, _ string) string { return "v2" } },
		"return":      func(p *polledPool) { delete(p.known, "0") },
		"stall": func(p *polledPool) {
			p.draining.Store(false)
			p.poll(0, 0)
			a := &exchange.Attempt{}
			a.BeginWait(time.Now())
			wait.Elapse(reportInterval)
			p.draining.Store(true)
			p.pollRunning("0", []*exchange.Attempt{a}, time.Now())
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPolledPool(t, smallPool)
			p.run(100*time.Second, time.Second, func(*pool) {})
			p.draining.Store(true)
			change(p)
			p.run(reportInterval, reportInterval, func(*pool) {})
			if p.report("0").Accepting {
				t.Errorf("%s: the report is out of date", name)
			}
		})
	}
}

func TestBalance_FullPoolIsNotSearched(t *testing.T) {
	t.Parallel()
	servers := make([]balance.Server, 32)
	for i := range servers {
		servers[i] = balance.Server{Node: strconv.Itoa(i), Report: balance.Report{Capacity: 4, Window: 4, Running: 4}}
	}
	servers[20].Running = 3
	var s balanceState
	for {
		node := s.pick(servers, exchange.BalanceSpill)
		if s.choice == choiceQueued {
			break
		}
		s.full = append(s.full, node)
	}
	if len(s.full) != 4 || s.full[3] != "20" {
		t.Errorf("the request tried %v, want the first three servers and the one with room", s.full)
	}
}

func TestBalance_ResponsesUpdateTheLoadInALargePool(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		size    int
		load    string
		running int
		own     int
	}{
		{smallPool + 1, "7 3", 7, 3},
		{smallPool, "7 3", 1, 0},
		{smallPool + 1, "", 1, 0},
		{smallPool + 1, "7", 1, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPolledPool(t, c.size)
			request := &call{Exchange: new(exchange.Exchange)}
			g := &Gate{cfg: p.cfg, gates: p.gates, pools: map[string]*pool{"": p.pool}}
			p.pollMember("0", 0, 0)
			synctest.Wait()
			request.balancing = &balanceState{}
			g.assign(request, "0", make([]balance.Server, c.size))
			if request.balancing.WantsLoad {
				g.noteLoad("0", "", c.load)
			}
			if r := p.report("0"); r.Running != c.running || r.Own != c.own {
				t.Errorf("%+v: %d running and %d own", c, r.Running, r.Own)
			}
		})
	}
}

// A gate that has never seen a conversation must keep it on the version that another gate has
// given it.
func TestFit_AllGatesGiveAConversationTheSameVersion(t *testing.T) {
	fresh := func() *pool { return &pool{cfg: configOf(new(cluster))} }
	pool := []balance.Server{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}, {Node: "n4"}}
	for _, mode := range []string{exchange.BalanceSpread, exchange.BalanceSpill} {
		upgraded := map[byte]bool{}
		for step := range len(pool) + 1 {
			for i := range pool {
				pool[i].Weight = 1
				pool[i].Incoming = i >= len(pool)-step
			}
			for conversation := range byte(64) {
				request := &call{Exchange: new(exchange.Exchange)}
				request.Balance = mode
				request.Info.Generates = true
				request.alternatives = &alternatives{}
				request.balancing = &balanceState{key: balance.Key{conversation}}
				servers := fresh().candidates(request, slices.Clone(pool))
				if twoVersions(servers) || (upgraded[conversation] && !servers[0].Incoming) {
					t.Fatalf("%s, step %d: conversation %d may go to %v", mode, step, conversation, servers)
				}
				if servers[0].Incoming {
					upgraded[conversation] = true
				}
			}
			if share := 64 * step / len(pool); len(upgraded) < share-12 || len(upgraded) > share+12 {
				t.Errorf("%s, step %d: %d of 64 conversations have the new version", mode, step, len(upgraded))
			}
		}
	}
}

func TestBalance_RetriesPreferAnotherHost(t *testing.T) {
	gates := map[string]routing.Peer{"a1": {Address: "a:1"}, "a2": {Address: "a:2"}, "b1": {Address: "b:1"}}
	p := &pool{cfg: configOf(&cluster{peers: gates})}
	request := &call{Exchange: new(exchange.Exchange)}
	request.balancing = &balanceState{}
	request.alternatives = &alternatives{}
	request.alternatives.avoid(p.target("a1"))
	got := p.candidates(request, []balance.Server{{Node: "a2"}, {Node: "b1"}})
	want := []balance.Server{{Node: "b1"}, {Node: "a2"}}
	if !slices.EqualFunc(got, want, func(a, b balance.Server) bool { return a.Node == b.Node }) {
		t.Errorf("got %v", got)
	}
}
