// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// In a reload, a gate outlives its node. It finishes its requests while another process takes over.

// reloadLastCall replaces downstream.LastCall in a reload, where a long wait delays nothing.
const reloadLastCall = 10 * time.Second

// Table returns the routes for a retiring gate of this node. peers must include this gate, unless
// it is the one that retires.
func (g *Gate) Table(groups []string, peers map[string]routing.Peer) *routing.Table {
	return g.shared.Cluster.Table(groups, peers, g.cfg.Node, g.cfg.Node+protocol.SuccessorSuffix)
}

// Follow makes the gate route by t. It never again uses its node, or sends requests to the local
// instances.
func (g *Gate) Follow(t *routing.Table) {
	const quorum = true // a routing.Table does not say
	g.shared.Stopping.Store(true)
	g.shared.Cluster.Follow(t, quorum)
}

// Retiring reports whether Follow was called.
func (g *Gate) Retiring() bool { return g.shared.Cluster.Following() }

// Quiesce keeps new requests from the local instances, and waits for the running ones to finish or
// move. If a handover would still cut some, it returns the instances to service and fails, unless
// force is set. It does not wait for requests that keep running through the handover.
func (g *Gate) Quiesce(ctx context.Context, timeout func(group string) time.Duration, force bool) error {
	stuck, restore := g.server.Quiesce(ctx, timeout)
	if force || stuck == 0 {
		return nil
	}
	restore()
	return fmt.Errorf("running requests (%d) did not finish or move to another server within the drain timeout", stuck)
}

// KeepsBalanced reports, after Quiesce, whether the balanced requests at a group's local instance keep
// running through the handover. The instance must then not be withdrawn.
func (g *Gate) KeepsBalanced(group string) bool { return g.server.Server(group).KeepsBalanced() }

// Retire is Shutdown after Follow. Meanwhile it polls routes, which may return nil, so that
// the remaining requests follow changes in the cluster.
func (g *Gate) Retire(ctx context.Context, routes func() *routing.Table) error {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	polls.Go(func() {
		clock.EveryAligned(ctx, protocol.MovePoll, func() {
			if table := routes(); table != nil {
				g.Follow(table)
			}
		})
	})

	g.cfg.lastCall = reloadLastCall
	return g.Shutdown(ctx)
}
