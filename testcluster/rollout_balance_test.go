// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// busyPool is a balanced group whose clients use 70% of its slots.
type busyPool struct {
	*Cluster
	engines *engines
	served  atomic.Int64
}

func newBusyPool(t *testing.T, size int) (_ *busyPool, stop func()) {
	t.Helper()
	const slots = 4
	p := &busyPool{engines: &engines{tb: t, mode: resume.Auto, slots: slots, all: map[string]*fake.Engine{}}}
	p.Cluster = New(t, Options{Nodes: size, Model: version(1), Configure: func(c *node.Config) {
		p.engines.configure(c)
		c.Gate.Routes[0].Balance, c.Instances[0].Capacity = proxy.BalanceSpread, slots
	}})
	registerVersions(t, p.Cluster)
	wait.Elapse(5 * time.Second)
	var over atomic.Bool
	var clients sync.WaitGroup
	client, entry := httpClient(t), gatesOf(p.Members)[0]
	for i := range size * slots * 7 / 10 {
		clients.Go(func() {
			for round := 0; !over.Load(); round++ {
				err := p.engines.ask(
					within(t),
					client,
					entry,
					fmt.Sprint("question ", i, " ", round),
					new(atomic.Int64),
				)
				if err != nil {
					t.Errorf("client %d, round %d: %v", i, round, err)
					return
				}
				p.served.Add(1)
			}
		})
	}
	return p, func() {
		over.Store(true)
		clients.Wait()
	}
}

// slowLoads makes each load take a while, and calls loaded before it ends. It returns when the
// rollout has ended.
func (p *busyPool) slowLoads(start func(), loaded func(m *Member)) *pb.Rollout {
	releases := map[*Member]func(){}
	for _, m := range p.Members {
		releases[m] = m.Instance.HoldLoads()
	}
	start()
	for range 3000 {
		wait.Elapse(100 * time.Millisecond)
		if r, _ := p.Members[0].Node().Machine().Rollout("default"); ended(r) {
			return r
		}
		for m, release := range releases {
			m.Instance.mu.Lock()
			loading := m.Instance.state == pb.InstanceState_INSTANCE_STATE_LOADING
			m.Instance.mu.Unlock()
			if loading {
				wait.Elapse(2 * time.Second)
				loaded(m)
				release()
				delete(releases, m)
			}
		}
	}
	return p.waitRollout(ended)
}

func TestBalance_RolloutKeepsTheThroughput(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, stop := newBusyPool(t, 5)
		defer stop()
		rate := func(during func()) float64 {
			began, before := time.Now(), p.served.Load()
			during()
			return float64(p.served.Load()-before) / time.Since(began).Seconds()
		}
		wait.Elapse(2 * time.Second)
		usual := rate(func() { wait.Elapse(6 * time.Second) })
		rolling := rate(func() {
			r := p.slowLoads(func() {
				err := startRollout(t, p.Client(), version(2), &pb.RolloutPlan{BakeMs: 2000, MaxErrorPermille: 10})
				if err != nil {
					t.Fatal(err)
				}
			}, func(*Member) {})
			if r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_DONE {
				t.Errorf("the rollout is %v", r)
			}
		})
		t.Logf("%.1f requests/s before the rollout, %.1f during it", usual, rolling)
		if rolling < 0.9*usual {
			t.Error("the throughput fell by more than a tenth")
		}
	})
}

func TestBalance_ErrorsOfTheFirstUpgradedServerRollBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		p, stop := newBusyPool(t, 3)
		defer stop()
		var upgraded []string
		r := p.slowLoads(func() {
			err := startRollout(t, p.Client(), version(2), &pb.RolloutPlan{BakeMs: 60_000, MaxErrorPermille: 10})
			if err != nil {
				t.Fatal(err)
			}
		}, func(m *Member) {
			upgraded = append(upgraded, m.ID)
			// Its instance stays ready, so only requests show it.
			if err := p.engines.all[m.ID].SetFault(fake.Fault{Broken: "*"}); err != nil {
				t.Error(err)
			}
		})
		if r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK ||
			len(upgraded) != 1 ||
			!strings.Contains(r.GetReason(), upgraded[0]+" failed") {
			t.Errorf("after upgrading %v, the rollout is %v", upgraded, r)
		}
	})
}

func TestElection_PrefersTheLastPrimarysModel(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		all := map[string]*fake.Engine{}
		c := New(t, Options{Configure: func(c *node.Config) {
			model, priority := "chat", map[string]int32{"n1": 3, "n2": 2, "n3": 1}[c.NodeID]
			if c.NodeID == "n2" {
				model = "embed"
			}
			e := fake.New(fake.Config{Dialect: "vllm", Models: []string{model}, Listen: sockets.Listen})
			if err := e.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				e.Kill()
				<-e.Done()
			})
			<-e.Loaded()
			all[c.NodeID], c.Gate.Listen = e, newAddress(t)
			c.Instances[0] = node.InstanceConfig{
				Address: strings.TrimPrefix(e.URL(), "http://"),
				Tags:    &pb.InstanceTags{Priority: priority},
				Attach:  adapter.Config{Kind: "vllm", Target: e.URL()},
			}
		}})
		epoch := makePrimary(t, c, c.Member("n1"))
		c.expectLeaseLoss()
		all["n1"].Kill()
		if next, _ := c.WaitPrimary(epoch); next.ID == "n2" {
			t.Error("the server of another model took over")
		}
	})
}
