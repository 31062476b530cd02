// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ErrServerEnded as the cause of Run's context says that the node ends because its model server
// has, not because somebody stops it: another primary is a failover then.
var ErrServerEnded = errors.New("the model server has ended")

// errNobodyLeft: see awaitHopeless. Who ends a hand-over for that has said so.
var errNobodyLeft = errors.New("no node is available for a handover")

// leave hands over what this node has: first primaryship, while it can still
// drain and the cluster is whole, then leadership.
func (n *Node) leave(cause error) {
	began := time.Now()
	if !errors.Is(cause, ErrReload) && !errors.Is(cause, ErrServerEnded) {
		n.finishUnmovable(context.Background()) // the servers never resume
	}
	limited, cancel := context.WithTimeout(context.Background(), n.leaveTimeout())
	defer cancel()
	ctx, end := context.WithCancelCause(limited)
	n.log.Info("stopping: handing over the primary role and leadership; the node stays a member", "reason", cause)
	var watch sync.WaitGroup
	defer watch.Wait()
	defer end(nil)
	watch.Go(func() {
		if n.awaitHopeless(ctx) {
			n.log.Info("skipping the handover: " +
				"no leader is known (normal when all nodes stop) and this node's leases have expired")
			end(errNobodyLeft)
		}
	})
	reason := election.ReasonStopping
	if errors.Is(cause, ErrServerEnded) {
		reason += ": " + ErrServerEnded.Error()
	}
	drain := n.stopDrain
	reloading := errors.Is(cause, ErrReload)
	if reloading {
		drain = n.reloadDrain
		n.kept.active.Store(n.kept.planned.Load())
	}
	var balanced sync.WaitGroup
	for group := range n.holders {
		if reloading && n.gate != nil && n.gate.KeepsBalanced(group) {
			continue
		}
		balanced.Go(func() { requests{gate: n.gate, group: group}.Withdraw(ctx, drain(group)) })
	}
	n.handOff(ctx, drain, reason)
	balanced.Wait()
	if n.raft.State() == raft.Leader {
		// What is left of the time belongs to the requests through the gate.
		soon, end := context.WithTimeout(ctx, handoffTime/2)
		if _, err := n.members.Transfer(soon, ""); err != nil {
			n.log.Info("leadership transfer failed: the remaining nodes will elect a leader", "error", err)
		}
		end()
	}
	if n.gate != nil && reloading {
		n.detachGate(ctx)
		n.reportLastRequests()
	}
	if ctx.Err() == nil {
		n.log.Info("handover finished")
	}
	end(nil)
	if n.gate != nil && !reloading {
		timeout := n.leaveTimeout()
		if !errors.Is(cause, ErrServerEnded) { // otherwise the server's restart waits for this process
			timeout = max(timeout, n.cfg.Gate.StopTimeout)
		}
		n.drainGate(began.Add(timeout))
	}
}

// drainGate gives up the virtual address and the gate's port, and lets running requests finish on
// other nodes' servers.
func (n *Node) drainGate(deadline time.Time) {
	n.virtualAddress.Release(context.Background(), time.Until(deadline))
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	notice := time.AfterFunc(time.Second, func() {
		n.log.Info("stopping: waiting for the requests through this node's gate; a second signal cuts them",
			"timeout", time.Until(deadline).Round(time.Second))
	})
	defer notice.Stop()
	if err := n.gate.Shutdown(ctx); err != nil {
		n.log.Warn("aborting in-flight requests through this node's gate", "error", err)
	}
	n.reportLastRequests()
}

// awaitHopeless waits until a hand-over would gain nothing any more, and returns false if ctx ends
// before: no instance counts on this node, and nobody has led for longer than a lease takes. Who
// leads next need not wait for this node then. So the last of many nodes that are stopped together
// do not wait for each other.
func (n *Node) awaitHopeless(ctx context.Context) bool {
	led := n.cfg.Clock.Now()
	for retry.Sleep(ctx, n.cfg.Profile.Heartbeat/4) == nil {
		now := n.cfg.Clock.Now()
		if _, leader := n.Leader(); leader != "" {
			led = now
		}
		if now.Sub(led) > n.cfg.Profile.Lease && !n.needed(now) {
			return true
		}
	}
	return false
}

// needed reports whether a lease of this node is valid, or an instance that answers has not obeyed
// its end yet: nobody else would tell it.
func (n *Node) needed(now clock.Instant) bool {
	for _, h := range n.holders {
		s := h.Status()
		if s.ValidUntil > now || s.Phase == "fencing" && s.Status.State != pb.InstanceState_INSTANCE_STATE_DOWN {
			return true
		}
	}
	return false
}

// handOff gives up primaryship of all groups side by side. drain is how long the running requests
// of a group may take.
func (n *Node) handOff(ctx context.Context, drain func(group string) time.Duration, reason string) {
	var g sync.WaitGroup
	for group, h := range n.holders {
		g.Go(func() {
			err := h.Handoff(ctx, drain(group), n.releaseReason(group, reason))
			if err != nil && !errors.Is(context.Cause(ctx), errNobodyLeft) {
				n.log.Warn("primary handover failed: another node will take over when the lease expires",
					"group", group,
					"error", err)
			}
		})
	}
	g.Wait()
}

// stopDrain is how long the running requests of a group may take when this node stops.
func (n *Node) stopDrain(group string) time.Duration {
	g, _ := n.machine.Group(group)
	return drainOf(g)
}

func drainOf(g *pb.Group) time.Duration {
	return min(
		time.Duration(cmp.Or(g.GetPolicy().GetDrainMs(), hastate.DefaultDrainMillis))*time.Millisecond,
		maxStopDrain,
	)
}

// leaveTimeout bounds the handover. All groups count: the gate of this node may have requests of
// each, whoever is their primary.
func (n *Node) leaveTimeout() time.Duration {
	longest := drainOf(nil)
	for _, g := range n.machine.Groups() {
		longest = max(longest, drainOf(g))
	}
	return longest + handoffTime
}

const (
	maxStopDrain = hastate.MaxStopDrainMillis * time.Millisecond
	// handoffTime is what an orderly stop has for all but the wait for running requests.
	handoffTime = 5 * time.Second
)

// StalledError is returned by a node that is stopped while its disk or state machine hangs, or
// whose leadership transfer never ends. The process must exit: the stuck call cannot be canceled.
type StalledError struct {
	// What hangs and for how long.
	What string
	For  time.Duration
}

func (e *StalledError) Error() string {
	return fmt.Sprintf("%s has been stalled for %v: the process must exit without waiting for it; check the disk",
		e.What, e.For.Round(time.Millisecond))
}

// fence gives up what this node holds before its process ends with something that
// hangs: the model server beside it would serve on. It is bounded; what cannot be
// demoted by then is left to the lease.
func (n *Node) fence(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*n.cfg.Profile.FenceMargin+time.Second)
	defer cancel()
	atOnce := func(string) time.Duration { return 0 } // the state may hang, too: it is not read
	n.handOff(ctx, atOnce, "the Raft log disk is stalled")
}
