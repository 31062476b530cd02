// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"cmp"
	"sync/atomic"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/node"
)

// leaseWatch tells a lease that expired from one that its holder gave up.
type leaseWatch struct {
	clock clock.Clock
	// fenceAt is the instant at which the holder fences itself unless it renews.
	fenceAt atomic.Int64
	// held is the epoch that the node held at the last call of expired, or 0.
	held uint64
}

// watchLease watches the default group's lease on the node that will run with cfg.
func watchLease(cfg *node.Config) *leaseWatch {
	w := &leaseWatch{clock: cmp.Or[clock.Clock](cfg.Clock, clock.Boot{})}
	next, margin := cfg.Faults.OnLease, cfg.Profile.FenceMargin
	cfg.Faults.OnLease = func(c node.LeaseChange) {
		if c.Group == hastate.DefaultGroup && !c.Ended {
			w.fenceAt.Store(int64(c.Until.Add(-margin)))
		}
		if next != nil {
			next(c)
		}
	}
	return w
}

// expired returns the epoch of a lease that has expired since the last call, or 0.
func (w *leaseWatch) expired(n *node.Node) uint64 {
	before := w.held
	if epoch, ok := primary(n); ok {
		w.held = epoch
		return 0
	}
	w.held = 0
	if int64(w.clock.Now()) < w.fenceAt.Load() {
		return 0
	}
	return before
}

// expectLeaseLoss declares that the test is about to cut a holder off from the quorum. Until then,
// an expired lease fails the test.
func (c *Cluster) expectLeaseLoss() {
	c.monitor.mu.Lock()
	defer c.monitor.mu.Unlock()
	c.monitor.leasesMayExpire = true
}
