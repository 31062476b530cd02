// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/aborts"
	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/warm"
	"github.com/hastate/hastate/internal/primary/traffic"
)

// localServer is the model server of a group on this node.
type localServer struct {
	Instance
	attempts *attemptTable
	tally    tally
	warming  warm.Standby
	slots    slots
	aborts   *aborts.Detector
	// reportedCapacity is the server's own figure. capacityWanted starts the polling for it.
	reportedCapacity atomic.Int64
	capacityWanted   chan struct{}
	// offer is what the server last said that it can serve, or nil.
	offer atomic.Pointer[balance.Offer]
	// storesNothing is set if the server is known to keep no responses.
	storesNothing atomic.Bool
	// parts counts the parts of responses that show that it works: see Gate.Pulse.
	parts atomic.Uint64
	// entered counts the attempts that may use its engine.
	entered atomic.Uint64
	// doubtedUntil is until when, in Unix nanoseconds, no new attempt is blamed for a crash.
	doubtedUntil atomic.Int64
	// recent counts its responses, for its share in status.
	recent traffic.Recent
}

// key identifies the server in the table of attempts.
func (b *localServer) key() attempts.Server { return attempts.Server{Group: b.Group} }

func (b *localServer) count() attempts.Count { return b.attempts.Count(b.key()) }

// raise applies an event to the server's attempts. It does not block.
func (b *localServer) raise(e event) actionCounts {
	e.survivesDemotion = b.SurvivesDemotion
	return b.attempts.raise(b.key(), e)
}

// check is the watcher's round for the server's attempts.
func (b *localServer) check(running []*liveAttempt, now time.Time) {
	if b.observeWork(running, now); b.status().Failed {
		b.raise(event{Event: attempts.ServerFailed})
	}
	for _, a := range running {
		// The server no longer has it. Only a stalled client keeps it, which must not delay a drain.
		if a.CanceledBefore(now.Add(-slowWatch)) {
			b.attempts.Remove(a)
		}
	}
}

// RoleChanged is to be called when the role of a group's local instance has changed, and Lease
// already says so. If over is set, nothing may run under its lease anymore. It does not block.
func (g *Gate) RoleChanged(group string, over bool) {
	b := g.local[group]
	if b == nil {
		return
	}
	if over {
		if n := b.raise(event{Event: attempts.LeaseEnded}).canceled(); n > 0 {
			g.log.Warn("lease expired; aborting running requests", "group", group, "requests", n)
		}
	}
	g.PrimaryChanged()
}

// Paused is to be called in place of RoleChanged when the lease of a group has lapsed but may
// return. It cuts only the requests that can move to a fallback. It does not block.
func (g *Gate) Paused(group string) {
	if b := g.local[group]; b != nil {
		b.raise(event{Event: attempts.LeasePaused, alternative: func(x *exchange) bool { return x.fallback != nil }})
		g.PrimaryChanged()
	}
}

// PrimaryChanged makes held requests look for the primary again. It is for changes that
// Cluster.Changed does not signal, and does not block.
func (g *Gate) PrimaryChanged() {
	g.mu.Lock()
	defer g.mu.Unlock()
	close(g.roles)
	g.roles = make(chan struct{})
}

// Cut ends what still runs at a group's local instance when a planned change of the primary waits
// no longer. It does not block.
func (g *Gate) Cut(group string) {
	if b := g.local[group]; b != nil {
		if n := b.raise(event{Event: attempts.DrainExpired}).canceled(); n > 0 {
			g.log.Warn("drain timeout exceeded; aborting running requests", "group", group, "requests", n)
		}
	}
}

// Running is how many requests run under the lease of a group's local instance.
func (g *Gate) Running(group string) int {
	if b := g.local[group]; b != nil {
		return b.count().Leased
	}
	return 0
}

// Drained waits until a demotion of a group's local instance would end no request, or ctx ends. It
// is for the time in which Lease allows no new ones.
func (g *Gate) Drained(ctx context.Context, group string) error {
	b := g.local[group]
	if b == nil {
		return nil
	}
	defer drain{g, b}.start(ctx)()
	err := g.attempts.Wait(ctx, b.key(), func(c attempts.Count) bool { return c.Leased == 0 && (b.SurvivesDemotion || c.Balanced == 0) })
	if err != nil {
		return fmt.Errorf("wait for running requests of group %s: %w", group, err)
	}
	return nil
}
