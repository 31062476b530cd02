// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// switchingOver is what an order is that others may end.
const switchingOver = "switchover"

// Why an order was ended by another.
var (
	errCancelled  = fmt.Errorf("%w: an operator canceled the switchover, nothing was changed", hastate.ErrPrecondition)
	errOverridden = fmt.Errorf("%w: superseded by a forced failover", hastate.ErrPrecondition)
)

// cancelTimeout is for the answer of a holder whether it goes on.
const cancelTimeout = 2 * time.Second

// underWay is the switchover of a group, nil if there is none.
func (c *Coordinator) underWay(group string) *order {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.groups[group]; s != nil && s.order != nil && s.order.what == switchingOver {
		return s.order
	}
	return nil
}

// CancelSwitchover ends a switchover, and returns when that has ended and its old primary serves on
// under its epoch. ErrPrecondition if that is not possible any more; the switchover goes on then.
// It need not have been begun by this leader.
func (c *Coordinator) CancelSwitchover(ctx context.Context, group string) error {
	group = groupName(group)
	if r, _ := c.cfg.State.Rollout(group); rollout.Active(r) && !r.GetPaused() {
		return fmt.Errorf(
			"%w: a rollout is switching over group %q and would retry: run 'hactl rollout pause %s' first",
			hastate.ErrPrecondition, group, group,
		)
	}
	o := c.underWay(group)
	if o != nil && o.stage.CompareAndSwap(0, stageAbandoned) {
		o.cancel(errCancelled)
		return o.wait(ctx)
	}
	g, ok := c.cfg.State.Group(group)
	switch {
	case !ok:
		return fmt.Errorf("%w: group %q", hastate.ErrNotFound, group)
	case g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING:
		return fmt.Errorf("%w: no primary of group %q is draining: %s",
			hastate.ErrPrecondition, group, c.whereNow(group))
	}
	var r *peerpb.CancelDrainResponse
	err := c.call(ctx, cancelTimeout, func(ctx context.Context) (err error) {
		r, err = c.cfg.Peers.CancelDrain(
			ctx,
			g.GetHolder(),
			&peerpb.CancelDrainRequest{Group: group, Epoch: g.GetEpoch()},
		)
		return err
	})
	switch {
	case err != nil:
		return fmt.Errorf("cancel the switchover of group %q: %s did not confirm whether it is still primary: %w",
			group, g.GetHolder(), err)
	case !r.GetServes():
		return fmt.Errorf("%w: there is nothing to cancel in group %q, or it is too late: %s",
			hastate.ErrPrecondition, group, r.GetReason())
	}
	c.noteDrain(group, 0)
	if o == nil {
		return nil
	}
	return o.wait(ctx)
}

// wait waits until the next order may begin.
func (o *order) wait(ctx context.Context) error {
	select {
	case <-o.ended:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wait for the %s of group %q to finish: %w", o.what, o.group, ctx.Err())
	}
}

// overridden is a switchover that a forced failover has ended; the zero value: there was none.
type overridden struct {
	// was is the group before that.
	was *pb.Group
	// move is what it was about.
	move move
	// next is who was found to take over, before it was ended. That is its target, which was made
	// ready if the old primary drains for it, unless that cannot.
	next string
}

// noted adds to the reason of the failover, for the history, that it has ended a switchover: that
// leaves no record of its own.
func (o overridden) noted(reason string) string {
	switch {
	case o.was == nil:
		return reason
	case o.move.to == "":
		return input.RecordText(fmt.Sprintf("%s; aborted a switchover (%s)", reason, o.move.reason))
	}
	return input.RecordText(fmt.Sprintf("%s; aborted a switchover to %s (%s)", reason, o.move.to, o.move.reason))
}

// override ends a switchover for a forced failover, if somebody can take over.
func (c *Coordinator) override(ctx context.Context, group string, req *pb.FailoverRequest) (overridden, error) {
	o := c.underWay(group)
	if o == nil {
		return overridden{}, nil
	}
	g, _ := c.cfg.State.Group(group) // one with an order exists
	if err := c.stillMeant(g, req); err != nil {
		return overridden{}, err
	}
	var target string
	if m := o.move.Load(); m != nil {
		target = m.to
	}
	ch, err := c.replacement(ctx, g, req, target)
	if err != nil {
		if now, _ := c.cfg.State.Group(group); now.GetEpoch() == g.GetEpoch() {
			return overridden{}, err
		} // else the switchover was faster, and has made the answers worthless: see doneBefore
	}
	o.cancel(errOverridden)
	ended := overridden{was: g, next: ch.first}
	if m := o.move.Load(); m != nil {
		ended.move = *m
	}
	return ended, o.wait(ctx)
}

// doneBefore is the transition of a switchover that had moved the group when it was to be ended:
// its drain had ended just then. What the operator wanted is done. Another failover would take the
// group from its new primary, and with two nodes give it back. nil: it had not, or the new primary
// cannot serve.
func (c *Coordinator) doneBefore(ctx context.Context, ended overridden, req *pb.FailoverRequest) *pb.Transition {
	if ended.was == nil {
		return nil
	}
	now, _ := c.cfg.State.Group(ended.was.GetName())
	if now.GetHolder() == ended.was.GetHolder() || req.GetTo() != "" && req.GetTo() != now.GetHolder() {
		return nil
	}
	t, _ := c.awaitServing(ctx, now, now.GetEpoch()) // nil with an error
	return t
}

// noteDrain notes that the holder of an epoch takes no new requests from now on; 0: the holder
// does.
func (c *Coordinator) noteDrain(group string, epoch uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.standing(group)
	s.drains = c.cfg.Clock.Now()
	s.drained = epoch
}

// drainsSince is since when the holder of g has drained, as far as this leader knows; later than
// everything if it does not. Nobody has served since then, however long the lease ran.
func (c *Coordinator) drainsSince(g *pb.Group) clock.Instant {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.standing(g.GetName()); s.drained == g.GetEpoch() {
		return s.drains
	}
	return clock.Instant(math.MaxInt64)
}
