// SPDX-License-Identifier: Apache-2.0

package pool

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/queue"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// addresses is a cluster without a primary. It has the address of each node's gate.
type addresses map[string]string

func (addresses) Primary(string) routing.Primary { return routing.Primary{} }
func (addresses) Standbys(string) []string       { return nil }
func (addresses) Changed() <-chan struct{}       { return nil }
func (a addresses) Peer(node string) (routing.Peer, bool) {
	return routing.Peer{Address: a[node]}, a[node] != ""
}

func configOf(cluster addresses) *exchange.Config {
	return &exchange.Config{Node: "entry", Cluster: &routing.View{Live: routing.Live{Cluster: cluster}}}
}

// failedAt are the Attempts of a request that some nodes have just failed.
type failedAt []string

func (f failedAt) Avoids(node string) bool           { return slices.Contains(f, node) }
func (f failedAt) HasFailed(node string) bool        { return slices.Contains(f, node) }
func (f failedAt) Failures() []string                { return f }
func (failedAt) OutputModel() (routing.Served, bool) { return routing.Served{}, false }
func (failedAt) Rival() (string, bool)               { return "", false }

// newPair returns a pool of n1 and n2, which send the given reports. It needs synctest.
func newPair(t *testing.T, reports map[string]balance.Report) *Pool {
	t.Helper()
	gates := peers.New(peers.Transport{Report: func(_ context.Context, node, _ string) (balance.Report, error) {
		return reports[node], nil
	}})
	t.Cleanup(gates.Close)
	cfg := configOf(nil)
	cfg.Cluster.Live.Members = func(string) []string { return []string{"n1", "n2"} }
	p := New(cfg, "", nil, gates)
	p.PollAll()
	synctest.Wait()
	return p
}

// polledPool is a pool of full servers, whose load differs in every report. It needs synctest.
type polledPool struct {
	*Pool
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
	cfg := configOf(nil)
	cfg.Cluster.Live.Members = func(string) []string { return p.nodes }
	p.Pool = New(cfg, "", nil, gates)
	return p
}

// run acts as the watcher for d, and returns the polls per second.
func (p *polledPool) run(d, step time.Duration, each func(*Pool)) float64 {
	before := p.polls.Load()
	for range d / step {
		wait.Elapse(step)
		each(p.Pool)
		p.Refresh(time.Now())
		synctest.Wait()
	}
	return float64(p.polls.Load()-before) / d.Seconds()
}

func TestPool_PollsDoNotGrowWithSize(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		step time.Duration
		most float64
		each func(*Pool)
	}{
		"idle":          {time.Second, 0.4, func(*Pool) {}},
		"health checks": {time.Second, 1.4, func(p *Pool) { p.Reachable() }},
		"requests":      {reportInterval, 8, func(p *Pool) { p.lastUsed.Store(time.Now().UnixNano()) }},
		"streams": {reportInterval, 8, func(p *Pool) {
			for _, node := range p.members() {
				p.PollRunning(node, nil, time.Now())
			}
		}},
		"queue": {queuedInterval, 40, func(p *Pool) { p.queue.Push(&queue.Ticket{}, true) }},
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
		each func(*Pool)
	}{
		"idle":          {0.3, func(*Pool) {}},
		"health checks": {4.3, func(p *Pool) { p.Reachable() }},
		"requests":      {4 * maxPolls, func(p *Pool) { p.lastUsed.Store(time.Now().UnixNano()) }},
	} {
		for _, outage := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				p := newPolledPool(t, 128)
				p.draining.Store(outage)
				if len(p.Servers()) != 128 {
					t.Errorf("a new gate would use %d servers", len(p.Servers()))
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
		"refusal":     func(p *polledPool) { (&Request{pool: p.Pool, slot: slot{node: "0"}}).Release() },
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
			p.PollRunning("0", []*exchange.Attempt{a}, time.Now())
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newPolledPool(t, smallPool)
			p.run(100*time.Second, time.Second, func(*Pool) {})
			p.draining.Store(true)
			change(p)
			p.run(reportInterval, reportInterval, func(*Pool) {})
			if p.Report("0").Accepting {
				t.Errorf("%s: the report is out of date", name)
			}
		})
	}
}

func TestBalance_FullPoolIsNotSearched(t *testing.T) {
	t.Parallel()
	servers := make([]balance.Server, 32)
	for i := range servers {
		servers[i] = balance.Server{Node: strconv.Itoa(i), Capacity: 4, Window: 4, Running: 4}
	}
	servers[20].Running = 3
	var s Request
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
			request := p.NewRequest(new(exchange.Exchange), nil, failedAt{})
			p.pollMember("0", 0, 0)
			synctest.Wait()
			request.assign("0", make([]balance.Server, c.size))
			request.NoteLoad("0", c.load)
			if r := p.Report("0"); r.Running != c.running || r.Own != c.own {
				t.Errorf("%+v: %d running and %d own", c, r.Running, r.Own)
			}
		})
	}
}

// A gate that has never seen a conversation must keep it on the version that another gate has
// given it.
func TestFit_AllGatesGiveAConversationTheSameVersion(t *testing.T) {
	fresh := func() *Pool { return New(configOf(nil), "", nil, nil) }
	pool := []balance.Server{{Node: "n1"}, {Node: "n2"}, {Node: "n3"}, {Node: "n4"}}
	for _, mode := range []string{exchange.BalanceSpread, exchange.BalanceSpill} {
		upgraded := map[byte]bool{}
		for step := range len(pool) + 1 {
			for i := range pool {
				pool[i].Weight = 1
				pool[i].Incoming = i >= len(pool)-step
			}
			for conversation := range byte(64) {
				request := new(exchange.Exchange)
				request.Balance = mode
				request.Info.Generates = true
				request.Info.Conversation = balance.Key{conversation}
				servers := fresh().NewRequest(request, nil, failedAt{}).candidates(slices.Clone(pool))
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
	p := New(configOf(addresses{"a1": "a:1", "a2": "a:2", "b1": "b:1"}), "", nil, nil)
	request := p.NewRequest(new(exchange.Exchange), nil, failedAt{"a1"})
	got := request.candidates([]balance.Server{{Node: "a2"}, {Node: "b1"}})
	want := []balance.Server{{Node: "b1"}, {Node: "a2"}}
	if !slices.EqualFunc(got, want, func(a, b balance.Server) bool { return a.Node == b.Node }) {
		t.Errorf("got %v", got)
	}
}

func TestPool_FollowsTheLoadOnlyShortlyAfterARequest(t *testing.T) {
	for name, c := range map[string]struct {
		pause   time.Duration
		follows bool
	}{
		"a short pause": {4 * time.Second, true},
		"an idle gate":  {15 * time.Second, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			reports := map[string]balance.Report{}
			p := newPair(t, reports)
			p.lastUsed.Store(time.Now().UnixNano())

			// The load grows by one in each round.
			missed := 0
			for load := range int(c.pause / reportInterval) {
				reports["n2"] = balance.Report{Accepting: true, Running: load}
				wait.Elapse(reportInterval)
				p.Refresh(time.Now())
				synctest.Wait()
				missed = max(missed, load-p.Report("n2").Running)
			}
			if follows := missed <= 1; follows != c.follows {
				t.Errorf("%s: its report was up to %d rounds old", name, missed)
			}
		})
	}
}

func TestPool_ExpectsOnlyServersThatHaveLatelyWorkedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reports := map[string]balance.Report{}
		p := newPair(t, reports)
		for _, step := range []struct {
			name     string
			n1, n2   bool
			duration time.Duration
			want     int64
		}{
			{"a spare replaces a member that is down", false, true, time.Minute, 1},
			{"both work", true, true, time.Minute, 2},
			{"both are down", false, false, 2 * routing.MaxStartWait, 2},
			{"one is still starting", true, false, routing.MaxStartWait / 2, 2},
			{"it stays away", true, false, routing.MaxStartWait, 1},
		} {
			reports["n1"] = balance.Report{Accepting: step.n1}
			reports["n2"] = balance.Report{Accepting: step.n2}
			for range step.duration / idleInterval {
				wait.Elapse(idleInterval)
				p.Refresh(time.Now())
				synctest.Wait()
			}
			if got := p.usualSize.Load(); got != step.want {
				t.Errorf("%s: %d servers are expected, want %d", step.name, got, step.want)
			}
		}
	})
}
