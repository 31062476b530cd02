// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RoleChanged is to be called when the role of a group's local instance has changed, and Lease
// already says so. If over is set, nothing may run under its lease anymore. It does not block.
func (g *Gate) RoleChanged(group string, over bool) {
	if over {
		g.abort(group, attempts.LeaseEnded, "lease expired; aborting running requests")
	}
	g.PrimaryChanged()
}

// Paused is to be called in place of RoleChanged when the lease of a group has lapsed but may
// return. It cuts only the requests that can move to a fallback. It does not block.
func (g *Gate) Paused(group string) {
	if b := g.server.Server(group); b != nil {
		b.Raise(exchange.Event{Event: attempts.LeasePaused})
		g.PrimaryChanged()
	}
}

// PrimaryChanged makes held requests look for the primary again. It is for changes that
// Cluster.Changed does not signal, and does not block.
func (g *Gate) PrimaryChanged() { g.shared.Cluster.Notify() }

// Cut ends what still runs at a group's local instance when a planned change of the primary waits
// no longer. It does not block.
func (g *Gate) Cut(group string) {
	g.abort(group, attempts.DrainExpired, "drain timeout exceeded; aborting running requests")
}

func (g *Gate) abort(group string, e attempts.Event, message string) {
	if b := g.server.Server(group); b != nil {
		if n := b.Raise(exchange.Event{Event: e}).Canceled(); n > 0 {
			g.log.Warn(message, "group", group, "requests", n)
		}
	}
}

// Running is how many requests run under the lease of a group's local instance.
func (g *Gate) Running(group string) int {
	return g.shared.Attempts.Count(attempts.Server{Group: group}).Leased
}

// Drained waits until a demotion of a group's local instance would end no request, or ctx ends. It
// is for the time in which Lease allows no new ones.
func (g *Gate) Drained(ctx context.Context, group string) error {
	if b := g.server.Server(group); b != nil {
		if err := b.Drain(ctx); err != nil {
			return fmt.Errorf("wait for running requests of group %s: %w", group, err)
		}
	}
	return nil
}

// Cordon keeps new balanced requests from the local instance of a group until restore is called. It
// waits until the running ones have finished or ctx ends, and neither moves nor cuts them.
func (g *Gate) Cordon(ctx context.Context, group string) (restore func()) {
	if b := g.server.Server(group); b != nil {
		return b.Cordon(ctx)
	}
	return func() {}
}

// Withdraw keeps balanced requests from the local instance of a group until restore is called. It
// waits for the running ones to finish or move, and cuts them when ctx ends.
func (g *Gate) Withdraw(ctx context.Context, group string) (restore func()) {
	if b := g.server.Server(group); b != nil {
		return b.Withdraw(ctx)
	}
	return func() {}
}

// Vacate keeps balanced requests from the local instance of a group until all that run have finished or moved, or ctx
// ends. It fails none. After patience, and while hurry reports true, those that can start over elsewhere do so.
func (g *Gate) Vacate(ctx context.Context, group string, patience time.Duration, hurry func() bool) error {
	if b := g.server.Server(group); b != nil {
		return b.Vacate(ctx, patience, hurry)
	}
	return nil
}

// Tally counts what a group's local instance has served since a log index was first passed here, or since
// its latest grant if that is newer. A newer index restarts the count, and an older one gets zero.
func (g *Gate) Tally(group string, since uint64) Tally {
	if b := g.server.Server(group); b != nil {
		return b.Tally(since)
	}
	return Tally{}
}

// Pulse shows whether a group's local instance works. parts grows with its engine's output, and busy is
// set while a client waits for such output.
func (g *Gate) Pulse(group string) (parts uint64, busy bool) {
	if b := g.server.Server(group); b != nil {
		return b.Pulse()
	}
	return 0, false
}

// loads describes the queues and the local servers for status.
func (g *Gate) loads() (loads []*pb.GroupLoad) {
	var groups []string
	for _, r := range g.shared.Routes {
		groups = append(groups, r.Group)
	}
	for _, in := range g.cfg.Instances {
		groups = append(groups, in.Group)
	}
	slices.Sort(groups)
	for _, group := range slices.Compact(groups) {
		queued, balanced := g.client.Queued(group)
		load := &pb.GroupLoad{Group: group, Balanced: balanced, Queued: uint32(queued)}
		if b := g.server.Server(group); b != nil {
			load.Server = b.Load(balanced && slices.Contains(g.shared.Cluster.Members(group), g.cfg.Node))
		} else if !balanced {
			continue
		}
		loads = append(loads, load)
	}
	return loads
}
