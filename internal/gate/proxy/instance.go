// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"context"
	"crypto/tls"
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/serverside"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Instance is a local model server.
type Instance struct {
	// Group is the group that it belongs to.
	Group string
	// Address is the host:port for requests.
	Address string
	// GRPCAddress is the host:port for gRPC calls, if that differs.
	GRPCAddress string
	// TLS is nil if the server speaks plaintext.
	TLS *tls.Config
	// RewriteHost is Settings.RewriteHost for this instance alone, except for same-origin browser
	// requests.
	RewriteHost bool
	// Authorization returns the header that replaces a key of Settings.APIKeys. It may be nil, or
	// return "".
	Authorization func() string
	// KeyHeader returns the name of that header. If it is nil, the name is Authorization.
	KeyHeader func() string
	// Capacity is how many requests it runs at once. If it is 0, the gate asks the server, if one
	// of its Kind can tell.
	Capacity int
	// Kind is the name of its preset.
	Kind string
	// Weight is its relative share of conversations with BalanceSpread. The default is 1.
	Weight float64
	// Status returns the results of its health checks. It must not block, and may be nil.
	Status func() InstanceStatus
	// Version returns NAME:VERSION of its model, for the header X-HA-Model-Version. It must not block.
	// It may be nil, or return "".
	Version func() string
	// LoadedModels returns the names of the models in its memory. It must not block. It is nil unless
	// the server swaps its models as requests name them.
	LoadedModels func() []string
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

// internalInstances converts the released type to that of package serverside.
func internalInstances(instances []Instance) []serverside.Instance {
	var all []serverside.Instance
	for _, instance := range instances {
		converted := serverside.Instance{
			Group:            instance.Group,
			Address:          instance.Address,
			GRPCAddress:      instance.GRPCAddress,
			Kind:             instance.Kind,
			TLS:              instance.TLS,
			RewriteHost:      instance.RewriteHost,
			SurvivesDemotion: instance.SurvivesDemotion,
			Authorization:    instance.Authorization,
			KeyHeader:        instance.KeyHeader,
			Capacity:         instance.Capacity,
			Weight:           instance.Weight,
			Version:          instance.Version,
			LoadedModels:     instance.LoadedModels,
			Lease:            instance.Lease,
			Holds:            instance.Holds,
			AwaitLease:       instance.AwaitLease,
			Ready:            instance.Ready,
			Available:        instance.Available,
			Warmed:           instance.Warmed,
		}
		if instance.Status != nil {
			converted.Status = func() serverside.InstanceStatus { return serverside.InstanceStatus(instance.Status()) }
		}
		all = append(all, converted)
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
func (g *Gate) Tally(group string, since uint64) Tally {
	if server := g.server.Server(group); server != nil {
		return Tally(server.Tally(since))
	}
	return Tally{}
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
			inPool := balanced && slices.Contains(g.shared.Cluster.Members(group), g.cfg.Node)
			load.Server = server.Load(inPool)
		}
		loads = append(loads, load)
	}
	return loads
}
