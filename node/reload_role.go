// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A model server that keeps running through a reload stays the primary, because it may have jobs and
// sessions in memory. No lease passes between the processes. The old one releases its epoch, and the
// leader grants the next to the new one. The old gate's requests pause meanwhile, and then go on
// under the new process's lease.

// keptRoles is a node's part in that.
type keptRoles struct {
	// leases and counts are shared with the node's other processes. Run sets them, and they may be nil.
	leases atomic.Pointer[reload.LeaseTable]
	counts atomic.Pointer[reload.SharedCounts]
	// planned is set by PrepareReload, and active once that reload can no longer be refused.
	planned atomic.Bool
	active  atomic.Bool
}

// leasePoll is how often a process looks at what it shares with another.
const leasePoll = 10 * time.Millisecond

// movesRoleInReload matches the versions whose leader does not wait for a node that reloads.
var movesRoleInReload = regexp.MustCompile(`^v?0\.[0-6]\.`)

// planKeptRoles returns the context of a reload with reload.KeepsRoles only if that holds.
func (n *Node) planKeptRoles(ctx context.Context) context.Context {
	anyOldVoter := slices.ContainsFunc(n.machine.Members(), func(member *pb.Member) bool {
		return member.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER && movesRoleInReload.MatchString(member.GetVersion())
	})
	anyUnshared := slices.ContainsFunc(n.cfg.Instances, func(in InstanceConfig) bool {
		return n.kept.leases.Load().Of(in.Group) == nil
	})
	// A spare gives up its role as soon as it can.
	if anyOldVoter || anyUnshared || len(n.spares) > 0 {
		ctx = reload.WithoutRoles(ctx)
	}
	n.kept.planned.Store(reload.KeepsRoles(ctx))
	return ctx
}

// keepsRole reports whether this process is being replaced by one that takes up its role in a group.
func (n *Node) keepsRole(group string) bool {
	return n.kept.active.Load() && slices.ContainsFunc(n.cfg.Instances, func(in InstanceConfig) bool {
		return in.Group == group && survivesDemotion(in)
	})
}

// releaseReason returns why this process gives up a group's lease.
func (n *Node) releaseReason(group, usual string) string {
	if n.keepsRole(group) {
		return cause.ReloadingText
	}
	return usual
}

// survivesDemotion reports whether a demotion leaves an instance's work alone.
func survivesDemotion(in InstanceConfig) bool {
	return in.Attach.Fence == adapter.FenceGate && in.Attach.Kind != adapter.KindGRPC &&
		len(in.Attach.Hooks.Demote) == 0
}

// holds implements serverside.Instance.Holds.
func (n *Node) holds(group string, epoch uint64) bool {
	if n.keepsRole(group) {
		return n.kept.leases.Load().Of(group).Holds(epoch, n.cfg.Clock.Now)
	}
	return n.holders[group].Holds(epoch)
}

// awaitLease implements serverside.Instance.AwaitLease.
func (n *Node) awaitLease(ctx context.Context, in InstanceConfig, epoch uint64) bool {
	if !n.keepsRole(in.Group) {
		return n.holders[in.Group].AwaitLease(ctx, epoch)
	}
	held := false
	retry.PollFor(ctx, n.maxPause(in), leasePoll, func() bool {
		held = n.holds(in.Group, epoch)
		return held || !n.kept.leases.Load().Of(in.Group).Continues(epoch)
	})
	return held
}

// The names of a group's shared counts begin with these. A key's name has no slash.
const (
	countRunning    = "running/"
	countUnanswered = "unanswered/"
)

// shareRunning tells the node's later processes about the requests that this one has at its servers.
func (n *Node) shareRunning() {
	for group := range n.holders {
		if !n.keepsRole(group) && !n.gate.KeepsBalanced(group) {
			continue
		}
		unanswered := 0
		if work := n.gate.Work(group); work.Unanswered > 0 || work.Movable > 0 {
			unanswered = 1
		}
		n.kept.counts.Load().Set(countRunning+group, n.gate.Running(group))
		n.kept.counts.Load().Set(countUnanswered+group, unanswered)
	}
}

// addInherited adds the requests of earlier processes, which a silent server may be working on.
func (n *Node) addInherited(group string, work *evidence.Work) {
	if n.kept.counts.Load().Others(countUnanswered+group) > 0 {
		work.Requests++
		work.Unanswered = max(work.Unanswered, n.cfg.Clock.Now().Sub(n.opened))
	}
}

// awaitInherited waits until no earlier process has a request under a group's lease.
func (n *Node) awaitInherited(ctx context.Context, group string) error {
	return retry.Poll(ctx, leasePoll, func() bool { return n.kept.counts.Load().Others(countRunning+group) == 0 })
}
