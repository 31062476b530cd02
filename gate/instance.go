// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hastate/hastate/gate/internal/aborts"
	"github.com/hastate/hastate/gate/internal/warm"
)

// localServer is the model server of a group on this node, with the requests that it has got
// under a lease.
type localServer struct {
	Instance
	tally   tally
	warming warm.Standby
	slots   slots
	aborts  *aborts.Detector
	// reportedCapacity is the server's own figure. capacityWanted starts the polling for it.
	reportedCapacity atomic.Int64
	capacityWanted   chan struct{}
	// storesNothing is set if the server is known to keep no responses.
	storesNothing atomic.Bool
	// parts are those of answers that show that it works: see Gate.Pulse.
	parts atomic.Uint64

	// mu guards all below.
	mu sync.Mutex
	// running is true for a request that forgetCut has seen cut.
	running map[*exchange]bool
	// asStandby are the requests of standbys routes and fallbacks.
	asStandby []*exchange
	// idle is closed when running has become empty; nil if nobody waits for that.
	idle chan struct{}
}

// enter takes a request in under an epoch, if the lease is valid.
func (b *localServer) enter(x *exchange, epoch uint64) bool {
	b.mu.Lock()
	b.running[x] = false // before the lease is checked, so that no request slips in behind a cut
	b.mu.Unlock()
	if now, ok := b.Lease(); ok && now == epoch {
		return true
	}
	b.leave(x)
	return false
}

func (b *localServer) leave(x *exchange) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.remove(x)
}

// remove needs mu.
func (b *localServer) remove(x *exchange) {
	delete(b.running, x)
	if len(b.running) == 0 && b.idle != nil {
		close(b.idle)
		b.idle = nil
	}
}

// cut ends all that runs. It does not wait.
func (b *localServer) cut(why error) int {
	if !b.SurvivesDemotion {
		b.slots.cut(why)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for x := range b.running {
		x.cancel(why)
	}
	return len(b.running)
}

// forgetCut stops counting requests that were already cut at the previous call. Their upstream
// requests are canceled; only a stalled client keeps them, and that must not delay Drained.
func (b *localServer) forgetCut() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for x, seen := range b.running {
		if b.running[x] = x.wasCut(); seen {
			b.remove(x)
		}
	}
}

// count is how many requests run.
func (b *localServer) count() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.running)
}

// quiet returns nil if nothing runs, else a channel that is closed when that is so.
func (b *localServer) quiet() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.running) == 0 {
		return nil
	}
	if b.idle == nil {
		b.idle = make(chan struct{})
	}
	return b.idle
}

// RoleChanged is to be called when the role of the instance of a group beside this node has changed,
// and Lease says so already. over: nothing may run under its lease any more.
// It does not block.
func (g *Gate) RoleChanged(group string, over bool) {
	b := g.local[group]
	if b == nil {
		return
	}
	if over {
		if n := b.cut(errLeaseOver); n > 0 {
			g.log.Warn("lease expired; aborting running requests", "group", group, "requests", n)
		}
	}
	g.PrimaryChanged()
}

// PrimaryChanged makes held requests look for the primary again. It is for changes that
// Cluster.Changed does not signal, and does not block.
func (g *Gate) PrimaryChanged() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.roles)
	g.roles = make(chan struct{})
}

// Cut ends what still runs at the instance of a group beside this node when a planned change of the primary waits no
// longer for it. It does not block.
func (g *Gate) Cut(group string) {
	if b := g.local[group]; b != nil {
		b.detach()
		if n := b.cut(errDrained); n > 0 {
			g.log.Warn("drain timeout exceeded; aborting running requests", "group", group, "requests", n)
		}
	}
}

// Running is how many requests run at the instance of a group beside this node.
func (g *Gate) Running(group string) int {
	if b := g.local[group]; b != nil {
		return b.count()
	}
	return 0
}

// Drained waits until no request runs at the instance of a group beside this node, or ctx ends. It
// is for the time in which Lease allows no new ones.
func (g *Gate) Drained(ctx context.Context, group string) error {
	b := g.local[group]
	if b == nil {
		return nil
	}
	defer g.startMoving(ctx, b)()
	for {
		idle := b.quiet()
		if idle == nil && b.SurvivesDemotion {
			return nil
		} else if idle == nil {
			return b.slots.drained(ctx)
		}
		select {
		case <-idle:
		case <-ctx.Done():
			return fmt.Errorf("wait for running requests of group %s: %w", group, ctx.Err())
		}
	}
}
