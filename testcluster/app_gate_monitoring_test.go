// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sumOf adds up all nodes' series that start with hastate_gate_ and the prefix.
func (c *appCluster) sumOf(prefix string) (sum uint64) {
	for _, m := range c.Running() {
		_, _, text := fetch(c.t, "GET", "http://"+m.Config().HTTPListen+"/metrics", "")
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "hastate_gate_"+prefix) {
				value, _ := strconv.ParseUint(strings.Fields(line)[1], 10, 64)
				sum += value
			}
		}
	}
	return sum
}

func (c *appCluster) availability() *pb.GetAvailabilityResponse {
	service := pb.NewAvailabilityServiceClient(dial(c.t, c.WaitLeader()))
	report, err := service.GetAvailability(within(c.t), &pb.GetAvailabilityRequest{})
	succeeds(c.t)(nil, err)
	return report
}

func TestAppGate_IsInTheMembersMetrics(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		served := c.underLoad(func() {
			wait.Elapse(3 * time.Second)
			if queued := c.sumOf("queued_requests"); queued == 0 || queued > 2 {
				c.t.Errorf("%d requests are queued, with 8 clients and 6 places", queued)
			}
		})
		wait.Elapse(3 * time.Second)
		for _, name := range []string{"requests_total", "outcomes_total", "first_token_seconds_count"} {
			if got := c.sumOf(name); got != served {
				c.t.Errorf("%s is %d after %d requests", name, got, served)
			}
		}
	})
}

func TestAppGate_RefusalsAreAProblemForAMinute(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		problems := func() string {
			service := pb.NewClusterServiceClient(dial(c.t, c.WaitLeader()))
			status, err := service.Status(within(c.t), &pb.StatusRequest{AskOthers: true})
			succeeds(c.t)(nil, err)
			return strings.Join(status.GetProblems(), "\n")
		}
		for range 12 {
			fetch(c.t, "POST", "http://"+c.gate.address+"/predict", "{}")
		}
		wait.Elapse(3 * time.Second)
		if got := problems(); !strings.Contains(got, "for group default were refused or abandoned (12 of 12") {
			c.t.Errorf("problems: %s", got)
		}
		wait.Elapse(time.Minute)
		if got := problems(); got != "" {
			c.t.Errorf("a minute later: %s", got)
		}
	})
}

// askFor sends a request each second, all of which must succeed.
func (c *appCluster) askFor(period time.Duration) {
	var asking sync.WaitGroup
	defer asking.Wait()
	client := httpClient(c.t)
	for range period / time.Second {
		asking.Go(func() {
			if err := c.ask(within(c.t), client, c.gate.address, "served", new(atomic.Int64)); err != nil {
				c.t.Error(err)
			}
		})
		wait.Elapse(time.Second)
	}
}

func TestAppGate_PoolIsDownOnlyWithoutAnyServer(t *testing.T) {
	withAppGate(t, proxy.BalanceSpread, func(c *appCluster) {
		c.expectLeaseLoss()
		c.askFor(time.Second) // the gate learns of all members from the first
		all := c.Running()
		for _, lost := range [][]*Member{all[:1], all[1:2], all[2:], all[:2]} {
			for _, m := range lost {
				m.Crash()
			}
			c.askFor(15 * time.Second)
			for _, m := range lost {
				m.Start()
			}
			c.WaitReady()
			wait.Elapse(10 * time.Second)
		}
		report := c.availability()
		pool := report.GetPool()
		if report.GetTotals().GetUnplannedDownMs() == 0 || pool.GetTotals().GetAvailabilityPercent() != 100 {
			c.t.Errorf("the primary had the outages %v, and the pool %v", report.GetOutages(), pool.GetOutages())
		}

		// Lose all servers.
		for _, e := range c.all {
			succeeds(c.t)(nil, e.SetFault(fake.Fault{Dead: true}))
		}
		wait.Elapse(20 * time.Second)
		done := make(chan error, 1)
		go func() { done <- c.ask(within(c.t), httpClient(c.t), c.gate.address, "held", new(atomic.Int64)) }()
		wait.Elapse(3 * time.Second)
		if held := c.sumOf("held_requests"); held != 1 {
			c.t.Errorf("%d requests are held", held)
		}
		if down := c.availability().GetPool().GetTotals().GetUnplannedDownMs(); down < 20_000 || down > 24_000 {
			c.t.Errorf("the pool was down for %d ms of 23 s", down)
		}
		<-done
	})
}
