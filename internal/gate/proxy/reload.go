// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/gate/protocol"
)

const (
	// reloadLastCall replaces downstream.LastCall in a reload, where a long wait delays nothing.
	reloadLastCall = 10 * time.Second
)

// Reloader lets a gate outlive its node, to finish its requests while another process takes over.
type Reloader struct{ gate *Gate }

// NewReloader returns the Reloader of a gate.
func NewReloader(g *Gate) *Reloader { return &Reloader{gate: g} }

// Table returns the routes for a retiring gate of this node. peers must include this gate, unless
// it is the one that retires.
func (r *Reloader) Table(groups []string, peers map[string]Peer) *RoutingTable {
	return r.gate.table(groups, peers, r.gate.cfg.Node+protocol.SuccessorSuffix)
}

// Follow makes the gate route by t. It never again uses its node, or sends requests to the local
// instances.
func (r *Reloader) Follow(t *RoutingTable) {
	const quorum = true // a RoutingTable does not say
	r.gate.shared.Stopping.Store(true)
	r.gate.shared.Cluster.Follow(t.internal(), quorum)
}

// Retiring reports whether Follow was called.
func (r *Reloader) Retiring() bool { return r.gate.shared.Cluster.Following() }

// Quiesce keeps new requests from the local instances, and waits for the running ones to finish or
// move. If a handover would still cut some, it returns the instances to service and fails, unless
// force is set. Some requests that are not streamed keep running through the handover.
func (r *Reloader) Quiesce(ctx context.Context, timeout func(group string) time.Duration, force bool) error {
	stuck, restore := r.gate.server.Quiesce(ctx, timeout)
	if force || stuck == 0 {
		r.gate.server.KeepUnstreamed()
		return nil
	}
	restore()
	return fmt.Errorf("running requests (%d) did not finish or move to another server within the drain timeout", stuck)
}

// Retire is Gate.Shutdown after Follow. Meanwhile it polls routes, which may return nil, so that
// the remaining requests follow changes in the cluster.
func (r *Reloader) Retire(ctx context.Context, routes func() *RoutingTable) error {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	polls.Go(func() {
		clock.EveryAligned(ctx, protocol.MovePoll, func() {
			if table := routes(); table != nil {
				r.Follow(table)
			}
		})
	})

	r.gate.cfg.lastCall = reloadLastCall
	return r.gate.Shutdown(ctx)
}
