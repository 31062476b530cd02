// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/serverside"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Instance is a model server beside this node.
type Instance struct {
	Group string
	// Address is the host:port for requests. GRPCAddress is that for gRPC calls, if it differs.
	Address, GRPCAddress string
	// TLS is nil if the server speaks plaintext.
	TLS *tls.Config
	// RewriteHost is Settings.RewriteHost for this instance alone, except for same-origin browser
	// requests.
	RewriteHost bool
	// Authorization returns the header that replaces a key of Settings.APIKeys. It may be nil, or
	// return "".
	Authorization func() string
	// Capacity is how many requests it runs at once. If it is 0, the gate asks a server whose Kind,
	// the name of its preset, can tell.
	Capacity int
	Kind     string
	// Weight is its relative share of conversations with BalanceSpread. The default is 1.
	Weight float64
	// Status must not block, and may be nil.
	Status func() InstanceStatus
	// SurvivesDemotion is set if a demotion leaves its running requests alone.
	SurvivesDemotion bool
	// Lease returns the epoch under which it may get new requests now, or false.
	Lease func() (epoch uint64, ok bool)
	// Holds reports whether the lease of an epoch is valid now, even if a drain allows no new
	// requests.
	Holds func(epoch uint64) bool
	// AwaitLease is called when Holds is false. It waits while requests of the epoch are paused,
	// and reports whether they may continue under a valid lease. If it is nil, they never do.
	AwaitLease func(ctx context.Context, epoch uint64) bool
	// Ready reports whether it can serve requests that need no lease.
	Ready func() bool
	// Available reports whether a ready instance may be given fallback requests: it is not being
	// drained, fenced or put to sleep. If it is nil, Ready decides.
	Available func() bool
	// Warmed is called after each warming request that it completed as a standby. It may be nil.
	Warmed func()
}

type (
	// InstanceStatus is what a node's health checks know about its model server.
	InstanceStatus serverside.InstanceStatus
	// Tally counts the requests that an instance got as the primary or in a pool, and those that it
	// failed.
	Tally serverside.Tally
)

func internalInstances(instances []Instance) (all []serverside.Instance) {
	for _, in := range instances {
		b := serverside.Instance{
			Group:            in.Group,
			Address:          in.Address,
			GRPCAddress:      in.GRPCAddress,
			Kind:             in.Kind,
			TLS:              in.TLS,
			RewriteHost:      in.RewriteHost,
			SurvivesDemotion: in.SurvivesDemotion,
			Authorization:    in.Authorization,
			Capacity:         in.Capacity,
			Weight:           in.Weight,
			Lease:            in.Lease,
			Holds:            in.Holds,
			AwaitLease:       in.AwaitLease,
			Ready:            in.Ready,
			Available:        in.Available,
			Warmed:           in.Warmed,
		}
		if in.Status != nil {
			b.Status = func() serverside.InstanceStatus { return serverside.InstanceStatus(in.Status()) }
		}
		all = append(all, b)
	}
	return all
}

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

// Vacate keeps balanced requests from the local instance of a group until all that run have
// finished or moved, or ctx ends. It fails none. After patience, and while hurry reports true,
// those that can start over elsewhere do so.
func (g *Gate) Vacate(ctx context.Context, group string, patience time.Duration, hurry func() bool) error {
	if b := g.server.Server(group); b != nil {
		return b.Vacate(ctx, patience, hurry)
	}
	return nil
}

// Tally counts what a group's local instance has served since a log index was first passed here, or
// since its latest grant if that is newer. A newer index restarts the count, and an older one gets
// zero.
func (g *Gate) Tally(group string, since uint64) Tally {
	if b := g.server.Server(group); b != nil {
		return Tally(b.Tally(since))
	}
	return Tally{}
}

// Pulse shows whether a group's local instance works. parts grows with its engine's output, and
// busy is set while a client waits for such output.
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
