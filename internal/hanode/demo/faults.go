// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/hanode/launch"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fault is one thing that can be broken.
type fault struct {
	// prepare brings the cluster into the state that the fault is about.
	prepare func(ctx context.Context, c *cluster) error
	// inject announces the fault and causes it. It runs beside the stream.
	inject func(ctx context.Context, c *cluster) error
	// moves: primaryship moves, so that a new epoch must come.
	moves bool
	// hangs: the nodes must detect a silent model server.
	hangs bool
	// gated: the nodes run gates, and the client streams through one.
	gated bool
	// at and pace replace faultAt and pace, unless they are 0.
	at   int
	pace time.Duration
}

func (f fault) newEpochAfter(epoch uint64) uint64 {
	if f.moves {
		return epoch
	}
	return 0
}

func nothing(context.Context, *cluster) error { return nil }

var faults = map[string]fault{
	"kill-model":     {prepare: nothing, inject: killModel, moves: true},
	"kill-host":      {prepare: nothing, inject: killHost, moves: true},
	"kill-host-gate": {prepare: nothing, inject: killHost, moves: true, gated: true},
	"kill-each-host": {
		prepare: startAppGate,
		inject:  killEachHost,
		moves:   true,
		gated:   true,
		at:      10,
		pace:    35 * time.Millisecond,
	},
	"hang-model":  {prepare: nothing, inject: hangModel, moves: true, hangs: true},
	"kill-leader": {prepare: leaderElsewhere, inject: killLeader},
	"switchover":  {prepare: shortDrain, inject: switchover, moves: true},
}

// strike announces a fault that moves the primary, and returns the primary's host. The text has a
// %s for the host's name.
func (c *cluster) strike(ctx context.Context, text string) (*launch.Host, error) {
	h, err := c.primaryHost(ctx)
	if err != nil {
		return nil, err
	}
	c.planned.Add(1)
	c.timeline.fault(text, h.ID)
	return h, nil
}

func killModel(ctx context.Context, c *cluster) error {
	h, err := c.strike(ctx, "SIGKILL to the model server of %s")
	if err != nil {
		return err
	}
	return h.Model.Kill()
}

func killHost(ctx context.Context, c *cluster) error {
	h, err := c.strike(ctx, "SIGKILL to node and model server of %s, as if the host were lost")
	if err != nil {
		return err
	}
	return killProcesses(h)
}

func killProcesses(h *launch.Host) error { return errors.Join(h.Node.Kill(), h.Model.Kill()) }

func hangModel(ctx context.Context, c *cluster) error {
	h, err := c.strike(ctx, "the engine of %s hangs; its /health still returns 200")
	if err != nil {
		return err
	}
	status, err := c.postFault(ctx, h, "hang")
	if err != nil {
		return fmt.Errorf("hang the model of %s: %w", h.ID, err)
	}
	if status/100 != 2 {
		return fmt.Errorf("hang the model of %s: HTTP status %d", h.ID, status)
	}
	return nil
}

// leaderElsewhere moves Raft leadership away from the primary's node.
func leaderElsewhere(ctx context.Context, c *cluster) error {
	primary, err := c.primaryHost(ctx)
	if err != nil {
		return err
	}
	return c.MoveLeader(ctx, c.Others(primary)...)
}

// shortDrain lets a switchover cut the stream in the middle: with the default the
// old primary would be left to finish it.
func shortDrain(ctx context.Context, c *cluster) error {
	return c.SetPolicy(ctx, func(policy *pb.GroupPolicy) { policy.DrainMs = 100 })
}

// allowFailovers turns off flap protection, which a slow machine's extra failovers would trigger.
func allowFailovers(ctx context.Context, c *cluster) error {
	return c.Await(ctx, "the group's policy", func() error {
		return c.SetPolicy(ctx, func(policy *pb.GroupPolicy) { policy.MaxFailovers = 0 })
	})
}

func killLeader(ctx context.Context, c *cluster) error {
	if err := leaderElsewhere(ctx, c); err != nil { // a slow machine may have had an election since
		return err
	}
	h, err := c.AwaitLeader(ctx)
	if err != nil {
		return err
	}
	c.timeline.fault("SIGKILL to the Raft leader %s; the primary is elsewhere", h.ID)
	if err := h.Node.Kill(); err != nil {
		return err
	}
	_, err = c.AwaitLeader(ctx, h)
	c.newLeaderAt = time.Now()
	return err
}

func switchover(ctx context.Context, c *cluster) error {
	if _, err := c.strike(ctx, "planned switchover away from %s"); err != nil {
		return err
	}
	return c.Await(ctx, "the switchover", func() error { return c.Switchover(ctx, "demo") })
}
