// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	fake "github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Balanced requests need no lease, so a drill that only took the lease would not test them.
func TestDrill_IsolationMovesBalancedStreams(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := &engines{tb: t, all: map[string]*fake.Engine{}}
		c := New(t, Options{Configure: func(c *node.Config) {
			s.configure(c)
			c.Gate.Routes[0].Balance = proxy.BalanceSpill
			// With a preset's gate fencing, the demotion itself moves nothing.
			c.Instances[0] = node.InstanceConfig{
				Address: c.Instances[0].Address,
				Attach:  adapter.Config{Kind: "vllm", Target: s.all[c.NodeID].URL()},
			}
		}})
		c.WaitReady()
		wait.Elapse(5 * time.Second)
		p, err := c.Client().Primary(within(t), "")
		if err == nil {
			err = s.all[p.NodeID].SetFault(fake.Fault{TokensPerSecond: 1})
		}
		if err != nil {
			t.Fatal(err)
		}
		primary := c.Member(p.NodeID)
		var running atomic.Int64
		done := make(chan error, 1)
		go func() { done <- s.ask(within(t), httpClient(t), gatesOf(c.Others(primary))[0], "question", &running) }()
		wait.Elapse(3 * time.Second)
		if running.Load() != 1 {
			t.Fatal("the stream is not on the slow primary")
		}
		c.expectLeaseLoss()
		began := time.Now()
		_, err = pb.NewDrillServiceClient(dial(t, primary)).StartDrill(within(t), &pb.StartDrillRequest{
			Fault: pb.DrillFault_DRILL_FAULT_ISOLATE_NODE,
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil || time.Since(began) > 5*time.Second {
			t.Errorf("the stream must finish on a fast standby: %v after %v", err, time.Since(began))
		}
	})
}
