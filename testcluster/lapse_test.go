// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

func (c *grayCluster) stallDisks() {
	for _, m := range c.Members {
		m.Log.Stall()
	}
}

func TestFailsafe_ReturnsAfterAMissedRound(t *testing.T) {
	t.Parallel()
	for name, before := range map[string]time.Duration{"first": 0, "later": 3 * time.Second} {
		t.Run(name, func(t *testing.T) {
			withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
				c.unnoticed(func() {
					c.stallDisks()
					wait.Elapse(before)
					c.isolate(c.standby)
					wait.Elapse(2 * time.Second)
					if _, ok := primary(c.holder.Node()); ok {
						t.Error("the lease is valid without a voter")
					}
					c.Network.Heal()
					wait.Elapse(time.Second)
					if _, ok := primary(c.holder.Node()); !ok {
						t.Error("the lease has not returned")
					}
				})
				c.heal()
				put(t, c.holder, "rejoined", "v")
				stays(t, c.Cluster, c.holder, c.epoch)
			})
		})
	}
}

func TestFailsafe_ALapsedHolderDoesNotBlockTheNextGrant(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.stallDisks()
		wait.Elapse(3 * time.Second)
		c.isolate(c.standby)
		wait.Elapse(2 * time.Second)
		c.leader.Log.Heal()
		c.holder.Log.Heal()
		wait.Elapse(5 * time.Second)
		if epoch, ok := primary(c.holder.Node()); !ok || epoch == c.epoch {
			t.Errorf("no new lease: epoch %d, valid: %v", epoch, ok)
		}
	})
}

func TestFailsafe_RightAfterARestart(t *testing.T) {
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		c.standby.Crash()
		c.standby.Start()
		c.WaitReady()
		c.stallDisks()
		wait.Elapse(5 * time.Second)
		if _, ok := primary(c.holder.Node()); !ok {
			t.Error("the lease has lapsed")
		}
	})
}

// demoteCounter stands in for a demote hook, whose process cannot run on fake time.
type demoteCounter struct {
	adapter.Instance
	calls *atomic.Int32
}

func (d demoteCounter) Demote(ctx context.Context, order adapter.Demotion) error {
	d.calls.Add(1)
	return d.Instance.Demote(ctx, order)
}

func TestPause_WithADemoteHook(t *testing.T) {
	var calls atomic.Int32
	withGrayCluster(t, func(t *testing.T, c *grayCluster) { //nolint:thelper // the body of the test
		calls.Store(0)
		c.unnoticed(func() {
			for range 3 {
				c.isolate(c.Members...)
				wait.Elapse(3 * time.Second)
				c.heal()
				_, c.epoch = c.WaitPrimary(c.epoch, c.holder)
			}
		})
		if calls.Load() != 0 || c.group().GetFailoversSinceCalm() != 0 {
			t.Errorf("%d demotions: %v", calls.Load(), c.group())
		}
		c.isolate(c.holder)
		c.WaitPrimary(c.epoch, c.leader, c.standby)
		c.heal()
		wait.Elapse(3 * time.Second)
		if calls.Load() != 1 {
			t.Errorf("the replaced primary was demoted %d times", calls.Load())
		}
	}, func(cfg *node.Config) {
		cfg.Instances[0].Attach.Hooks.Demote = []string{"true"}
		cfg.Instances[0].Open = func(attach adapter.Config) (adapter.Instance, error) {
			attach.Hooks.Demote = nil
			in, err := adapter.Open(attach)
			return demoteCounter{in, &calls}, err
		}
	})
}
