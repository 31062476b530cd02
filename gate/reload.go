// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// successorSuffix turns this node's name into that of the process that replaces it, which a
	// retiring gate treats as any other peer.
	successorSuffix = "."
	// reloadLastCall replaces downstream.LastCall in a reload, where a long wait delays nothing.
	reloadLastCall = 10 * time.Second
)

// Reloader lets a gate outlive its node, to finish its requests while another process takes over.
type Reloader struct{ g *Gate }

// NewReloader returns the Reloader of a gate.
func NewReloader(g *Gate) *Reloader { return &Reloader{g} }

// Table returns the routes for a retiring gate of this node. peers must include this gate, unless
// it is the one that retires.
func (r *Reloader) Table(groups []string, peers map[string]Peer) *RoutingTable {
	return r.g.table(groups, peers, r.g.cfg.Node+successorSuffix)
}

// Follow makes the gate route by t. It never again uses its node, or sends requests to the local
// instances.
func (r *Reloader) Follow(t *RoutingTable) {
	r.g.shared.Stopping.Store(true)
	r.g.shared.Cluster.Follow(t.internal(), true)
}

// Retiring reports whether Follow was called.
func (r *Reloader) Retiring() bool { return r.g.shared.Cluster.Following() }

// Quiesce keeps new requests from the local instances, and waits for the running ones to finish or
// move. If a handover would still cut some, it returns the instances to service and fails, unless
// force is set.
func (r *Reloader) Quiesce(ctx context.Context, timeout func(group string) time.Duration, force bool) error {
	stuck, restore := r.g.server.Quiesce(ctx, timeout)
	if force || stuck == 0 {
		return nil
	}
	restore()
	return fmt.Errorf("running requests (%d) did not finish or move to another server within the drain timeout", stuck)
}

// Retire is Gate.Shutdown after Follow. Meanwhile it polls routes, which may return nil.
func (r *Reloader) Retire(ctx context.Context, routes func() *RoutingTable) error {
	var polls sync.WaitGroup
	defer polls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	polls.Go(func() {
		retry.Every(ctx, protocol.MovePoll, func() {
			if t := routes(); t != nil {
				r.Follow(t)
			}
		})
	})
	r.g.cfg.lastCall = reloadLastCall
	return r.g.Shutdown(ctx)
}

// sendClients implements vip.Send. This node's own name stands for the process that replaces this
// one.
func (g *Gate) sendClients(ctx context.Context, node string, message []byte) error {
	if node == g.cfg.Node {
		node += successorSuffix
	}
	status, body, err := g.shared.Peers.Endpoint(node, g.cfg.Group, protocol.HeaderAddressClients, "1").Do(
		ctx, upstream.DialTimeout, http.MethodPost, "/", message,
	)
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("status %d: %s", status, body)
	}
	return err
}
