// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// underBalancedLoad runs a fault while clients stream through the gate of one standby, and fails if
// any notices.
func underBalancedLoad(t *testing.T, mode resume.Mode, fault func(c *Cluster, s *engines, primary, standby *Member)) {
	t.Helper()
	s := &engines{tb: t, mode: mode, all: map[string]*fake.Engine{}}
	c := New(t, Options{Configure: func(c *node.Config) {
		s.configure(c)
		c.Gate.Routes[0].Balance = proxy.BalanceSpread
		c.Instances[0] = node.InstanceConfig{
			Address:  c.Instances[0].Address,
			Capacity: 2,
			Attach:   adapter.Config{Kind: "vllm", Target: s.all[c.NodeID].URL()},
		}
	}})
	c.WaitReady()
	wait.Elapse(5 * time.Second)
	p, err := c.Client().Primary(within(t), "")
	if err != nil || !p.Serving() {
		t.Fatal(p, err)
	}
	primary, client := c.Member(p.NodeID), httpClient(t)
	standbys := c.Others(primary)
	entry := gatesOf(standbys)[0]
	var over atomic.Bool
	var clients sync.WaitGroup
	defer clients.Wait()
	defer over.Store(true)
	for i := range 6 {
		clients.Go(func() {
			for round := 0; !over.Load(); round++ {
				err := s.ask(within(t), client, entry, fmt.Sprint("question ", i, " ", round), new(atomic.Int64))
				if err != nil {
					t.Errorf("client %d, round %d: %v", i, round, err)
					return
				}
			}
		})
	}
	wait.Elapse(2 * time.Second)
	fault(c, s, primary, standbys[1])
	wait.Elapse(5 * time.Second)
}

func TestBalance_FaultsStayInvisible(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		mode  resume.Mode
		fault func(c *Cluster, s *engines, primary, standby *Member)
	}{
		"server killed": {resume.Auto, func(_ *Cluster, s *engines, primary, _ *Member) { s.all[primary.ID].Kill() }},
		"server hung": {resume.Auto, func(_ *Cluster, s *engines, _, standby *Member) {
			if err := s.all[standby.ID].SetFault(fake.Fault{Hang: fake.HangAll}); err != nil {
				s.tb.Error(err)
			}
		}},
		"quorum lost": {resume.Auto, func(c *Cluster, _ *engines, primary, standby *Member) {
			c.expectLeaseLoss()
			primary.Crash()
			standby.Crash()
		}},
		"restarts without resumption": {resume.Never, func(c *Cluster, _ *engines, primary, standby *Member) {
			for _, m := range []*Member{standby, primary} {
				m.Stop()
				m.Start()
				c.WaitReady()
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { underBalancedLoad(t, c.mode, c.fault) })
		})
	}
}

func TestBalance_StatusNamesSlowServerAndMissingReserve(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		underBalancedLoad(t, resume.Auto, func(_ *Cluster, s *engines, primary, standby *Member) {
			err := s.all[standby.ID].SetFault(fake.Fault{TokensPerSecond: 10})
			if err != nil || len(primary.Node().Problems()) > 0 {
				t.Error(err, primary.Node().Problems())
			}
			wait.Elapse(45 * time.Second)
			got := strings.Join(primary.Node().Problems(), "\n")
			if !strings.Contains(got, standby.ID+" is 5 times slower") || !strings.Contains(got, "has capacity for 4") {
				t.Errorf("problems: %q", got)
			}
		})
	})
}

func TestBalance_SpillsByPriorityAndMovesAtAStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &engines{tb: t, all: map[string]*fake.Engine{}}
		c := New(t, Options{Configure: func(c *node.Config) {
			s.configure(c)
			c.Gate.Routes[0].Balance = proxy.BalanceSpill
			c.Instances[0].Tags = &pb.InstanceTags{Priority: map[string]int32{"n3": 2, "n2": 1}[c.NodeID]}
		}})
		c.WaitReady()
		c.WaitPrimary(0)
		if err := s.all["n3"].SetFault(fake.Fault{TokensPerSecond: 1}); err != nil {
			t.Fatal(err)
		}
		wait.Elapse(5 * time.Second)
		var running atomic.Int64
		done, entry := make(chan error, 1), c.Member("n1").Node().GateAddress()
		go func() { done <- s.ask(within(t), httpClient(t), entry, "question", &running) }()
		wait.Elapse(5 * time.Second)
		if running.Load() != 1 {
			t.Error("the request is not on the slow server with the highest priority")
		}
		began := time.Now()
		c.Member("n3").Stop()
		if err := <-done; err != nil || time.Since(began) > 5*time.Second {
			t.Errorf("the stream did not move before the drain timeout: %v after %v", err, time.Since(began))
		}
	})
}

func TestBalance_RolloutDrainsBeforeItLoads(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &engines{tb: t, mode: resume.Never, all: map[string]*fake.Engine{}}
		c := New(t, Options{Model: version(1), Configure: func(c *node.Config) {
			s.configure(c)
			c.Gate.Routes[0].Balance, c.Instances[0].Capacity = proxy.BalanceSpread, 2
		}})
		cl := registerVersions(t, c)
		wait.Elapse(5 * time.Second)
		for _, m := range c.Members {
			defer m.Instance.HoldLoads()()
			if err := s.all[m.ID].SetFault(fake.Fault{TokensPerSecond: 15}); err != nil {
				t.Fatal(err)
			}
		}
		var clients sync.WaitGroup
		defer clients.Wait()
		client, entry := httpClient(t), gatesOf(c.Members)[0]
		for i := range 6 { // two on each server
			clients.Go(func() {
				if err := s.ask(within(t), client, entry, fmt.Sprint("question ", i), new(atomic.Int64)); err != nil {
					t.Error(err)
				}
			})
		}
		wait.Elapse(200 * time.Millisecond)
		if err := startRollout(t, cl, version(2), nil); err != nil {
			t.Fatal(err)
		}
		wait.Until(t, Patience, func() error {
			for _, m := range c.Members {
				m.Instance.mu.Lock()
				state := m.Instance.state
				m.Instance.mu.Unlock()
				if state == pb.InstanceState_INSTANCE_STATE_LOADING {
					s.all[m.ID].Kill() // a real load restarts the server
					return nil
				}
			}
			return errors.New("no server is loading")
		})
	})
}
