// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/serverside"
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
	if server := g.server.Server(group); server != nil {
		server.Raise(exchange.Event{Event: attempts.LeasePaused})
		g.PrimaryChanged()
	}
}

// PrimaryChanged makes held requests check for a primary again. It is for changes that
// Cluster.Changed does not signal, and does not block.
func (g *Gate) PrimaryChanged() { g.shared.Cluster.Notify() }

// Cut aborts the requests that still run at a group's local instance when the drain timeout of a
// switchover has passed. It does not block.
func (g *Gate) Cut(group string) {
	g.abort(group, attempts.DrainExpired, "drain timeout exceeded; aborting running requests")
}

// abort applies an event to the attempts at a group's local instance, and logs message if that
// cancels any.
func (g *Gate) abort(group string, event attempts.Event, message string) {
	server := g.server.Server(group)
	if server == nil {
		return
	}
	actions := server.Raise(exchange.Event{Event: event})
	if canceled := actions.Canceled(); canceled > 0 {
		g.log.Warn(message, "group", group, "requests", canceled)
	}
}

// Running returns how many requests run under the lease of a group's local instance.
func (g *Gate) Running(group string) int {
	return g.shared.Attempts.Count(attempts.Server{Group: group}).Leased
}

// Drained waits until a demotion of a group's local instance would end no request, or ctx ends. It
// is for the time in which Lease allows no new ones.
func (g *Gate) Drained(ctx context.Context, group string) error {
	server := g.server.Server(group)
	if server == nil {
		return nil
	}
	if err := server.Drain(ctx); err != nil {
		return fmt.Errorf("wait for running requests of group %s: %w", group, err)
	}
	return nil
}

// Cordon keeps new balanced requests from the local instance of a group until restore is called. It
// waits until the running ones have finished or ctx ends, and neither moves nor cuts them.
func (g *Gate) Cordon(ctx context.Context, group string) (restore func()) {
	if server := g.server.Server(group); server != nil {
		return server.Cordon(ctx)
	}
	return func() {}
}

// Withdraw keeps balanced requests from the local instance of a group until restore is called. It
// waits for the running ones to finish or move, and cuts them when ctx ends.
func (g *Gate) Withdraw(ctx context.Context, group string) (restore func()) {
	if server := g.server.Server(group); server != nil {
		return server.Withdraw(ctx)
	}
	return func() {}
}

// Vacate keeps balanced requests from the local instance of a group until all that run have
// finished or moved, or ctx ends. It fails none. After patience, and while hurry reports true,
// those that can start over elsewhere do so.
func (g *Gate) Vacate(ctx context.Context, group string, patience time.Duration, hurry func() bool) error {
	if server := g.server.Server(group); server != nil {
		return server.Vacate(ctx, patience, hurry)
	}
	return nil
}

// Tally counts what a group's local instance has served since a log index was first passed here, or
// since its latest grant if that is newer. A newer index restarts the count, and an older one gets
// zero.
func (g *Gate) Tally(group string, since uint64) serverside.Tally {
	if server := g.server.Server(group); server != nil {
		return server.Tally(since)
	}
	return serverside.Tally{}
}

// Work returns what the health checks need to know about the requests at a group's local instance.
func (g *Gate) Work(group string) evidence.Work {
	if server := g.server.Server(group); server != nil {
		return server.Work()
	}
	return evidence.Work{}
}

// loads describes each group that has a queue or a local server, for status.
func (g *Gate) loads() (loads []*pb.GroupLoad) {
	var groups []string
	for _, route := range g.shared.Routes {
		groups = append(groups, route.Group)
	}
	for _, instance := range g.cfg.Instances {
		groups = append(groups, instance.Group)
	}
	slices.Sort(groups)

	for _, group := range slices.Compact(groups) {
		queued, balanced := g.client.Queued(group)
		server := g.server.Server(group)
		held := g.client.HeldFor(group)
		if server == nil && !balanced && held == 0 {
			continue
		}
		load := &pb.GroupLoad{Group: group, Balanced: balanced, Queued: uint32(queued), Held: uint32(held)}
		if server != nil {
			load.Server = server.Load(balanced && g.client.InPool(group))
		}
		loads = append(loads, load)
	}
	return loads
}
