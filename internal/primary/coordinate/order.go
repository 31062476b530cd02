// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// order is a switchover or failover that is under way. It runs in a goroutine of
// the coordinator: once it has begun to take primaryship away it is brought to an
// end, whether its caller still waits or not.
type order struct {
	what   string
	group  string
	cancel context.CancelCauseFunc
	// ended is closed when the next order may begin.
	ended chan struct{}
	// move is what a switchover is about, to whom as soon as somebody was chosen. nil: it has not
	// begun, or is none.
	move atomic.Pointer[move]
	// stage is 0 while nothing was changed, then committed or abandoned; whichever
	// comes first stays.
	stage atomic.Int32
}

const (
	stageCommitted = 1
	stageAbandoned = 2
)

// commit says that from now on the order must be brought to an end; it reports
// false if its caller has gone already.
func (o *order) commit() bool { return o.stage.CompareAndSwap(0, stageCommitted) }

// carryOut runs one order of a group, and no other beside it.
func (c *Coordinator) carryOut(
	ctx context.Context,
	group, what string,
	fn func(context.Context, *order, *pb.Group) (*pb.Transition, error),
) (*pb.Transition, error) {
	type result struct {
		t   *pb.Transition
		err error
	}
	done := make(chan result, 1)
	var r result
	o, err := c.begin(group, what, func(ctx context.Context, o *order) {
		g, ok := c.cfg.State.Group(group)
		if !ok {
			r.err = fmt.Errorf("%w: group %q", hastate.ErrNotFound, group)
			return
		}
		r.t, r.err = fn(ctx, o, g)
		switch cause := context.Cause(ctx); {
		case r.err == nil:
		case errors.Is(cause, errCancelled), errors.Is(cause, errOverridden):
			r.err = fmt.Errorf("%s of group %q: %w", what, group, cause)
		case c.over():
			r.err = c.lost(o, r.err)
		}
	}, func() { done <- r })
	if err != nil {
		return nil, err
	}
	select {
	case end := <-done:
		return end.t, end.err
	case <-ctx.Done():
	}
	if o.stage.CompareAndSwap(0, stageAbandoned) {
		o.cancel(nil)
		if end := <-done; end.err == nil {
			return end.t, nil
		}
		return nil, fmt.Errorf("%s of group %q: nothing was changed: %w", what, group, ctx.Err())
	}
	select {
	case end := <-done:
		return end.t, end.err
	default:
		return nil, &hastate.OutcomeUnknownError{
			Reason: fmt.Sprintf("the %s of group %q is still in progress, but its caller stopped waiting (%v)",
				what, group, ctx.Err()),
		}
	}
}

// begin registers an order and runs fn aside, after an attempt that is under way
// for the group was told to end and has ended. ended is called when the next order
// may begin.
func (c *Coordinator) begin(group, what string, fn func(context.Context, *order), ended func()) (*order, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx == nil {
		return nil, &hastate.NotLeaderError{}
	}
	if _, ok := c.cfg.State.Group(group); !ok {
		return nil, fmt.Errorf("%w: group %q", hastate.ErrNotFound, group)
	}
	s := c.standing(group)
	if s.order != nil {
		wait := "wait for it to finish"
		if s.order.what == switchingOver {
			wait += fmt.Sprintf(", or abort it with 'hactl switchover %s --cancel' or 'hactl failover %s --force'",
				group, group)
		}
		return nil, fmt.Errorf("%w: a %s of group %q is in progress: %s",
			hastate.ErrPrecondition, s.order.what, group, wait)
	}
	ctx, cancel := context.WithCancelCause(c.ctx)
	o := &order{what: what, group: group, cancel: cancel, ended: make(chan struct{})}
	s.order = o
	busy := s.busy
	if s.cancel != nil {
		s.cancel()
	}
	c.wg.Go(func() {
		defer cancel(nil)
		if busy != nil {
			<-busy
		}
		fn(ctx, o)
		c.withdraw(ctx, group)
		c.mu.Lock()
		s.order = nil
		s.tries = 0
		s.nextTry = 0
		c.mu.Unlock()
		close(o.ended)
		ended()
		c.wake()
	})
	return o, nil
}

// kindWord is a kind of transition for the log.
func kindWord(k pb.TransitionKind) string {
	return strings.ToLower(strings.TrimPrefix(k.String(), "TRANSITION_KIND_"))
}

// over reports whether this node leads no more, as far as it was told.
func (c *Coordinator) over() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.ctx == nil || c.ctx.Err() != nil
}

// lost is the error of an order during which leadership moved.
func (c *Coordinator) lost(o *order, err error) error {
	if o.stage.Load() != stageCommitted {
		return &hastate.NotLeaderError{}
	}
	return &hastate.OutcomeUnknownError{
		Reason: fmt.Sprintf("leadership changed during the %s of group %q (%v): the new leader will choose a primary",
			o.what, o.group, err),
	}
}

// errNotServed: the new holder gave up before it served, or lost its lease.
var errNotServed = errors.New("the new primary never started serving")

// awaitServing waits until epoch serves and returns its transition. The limit is
// for a holder that neither serves nor gives up.
func (c *Coordinator) awaitServing(ctx context.Context, g *pb.Group, epoch uint64) (*pb.Transition, error) {
	ctx, cancel := context.WithTimeout(ctx, promoteTimeout(g)+3*c.cfg.Profile.Lease)
	defer cancel()
	for {
		changed := c.cfg.State.Changed()
		now, _ := c.cfg.State.Group(g.GetName())
		switch {
		case now.GetEpoch() < epoch: // not applied here yet
		case now.GetEpoch() > epoch:
			return nil, fmt.Errorf("%w: epoch %d was granted to %s in the meantime",
				errNotServed, now.GetEpoch(), now.GetHolder())
		case now.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING:
			return c.transition(now), nil
		case now.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT:
			return nil, fmt.Errorf("%w: %s", errNotServed, now.GetReleaseReason())
		default:
			// Its holder may have stopped: then the lease runs out without a word.
			if c.decide(now, 0, election.WantNone).Left == 0 {
				return nil, fmt.Errorf("%w: its lease expired", errNotServed)
			}
		}
		if err := waitFor(ctx, changed, c.cfg.Profile.Renew); err != nil {
			return nil, fmt.Errorf("wait until epoch %d serves: %w", epoch, err)
		}
	}
}

// transition is the history's record of the group's epoch.
func (c *Coordinator) transition(g *pb.Group) *pb.Transition {
	for _, t := range c.cfg.State.History(g.GetName(), 10) {
		if t.GetEpoch() == g.GetEpoch() {
			return t
		}
	}
	return &pb.Transition{
		Group:   g.GetName(),
		To:      g.GetHolder(),
		Epoch:   g.GetEpoch(),
		Outcome: pb.TransitionOutcome_TRANSITION_OUTCOME_SERVING,
	}
}

// triesWithout is how often nobody else may have been found until a group goes back to whom it was
// taken from.
const triesWithout = 3

// settle elects until somebody serves. g is the group as the caller has last seen it. Who was asked
// for is tried once. It gives up after as many grants as there are instances, and one; errors
// between grants are tried again for a while.
func (c *Coordinator) settle(ctx context.Context, g *pb.Group, ch choice) (*pb.Transition, error) {
	group := g.GetName()
	grants := 1 + len(c.cfg.State.Instances(group))
	lastTry := c.cfg.Clock.Now().Add(c.patience(group))
	ctx, cancel := context.WithTimeout(ctx, c.patience(group)+c.wakeAllowance(group))
	defer cancel()
	for tries := 0; ; tries++ {
		epoch, err := c.elect(ctx, g, ch)
		if now, _ := c.cfg.State.Group(group); err != nil && now.GetEpoch() > g.GetEpoch() {
			if ch.only != "" && now.GetHolder() != "" && ch.only != now.GetHolder() {
				return nil, fmt.Errorf("%w: epoch %d was granted to %s", errMoved, now.GetEpoch(), now.GetHolder())
			}
			// That grant was on its way to the log: its holder may serve, and is not waited out.
			epoch = now.GetEpoch()
			err = nil
		}
		none := (*noneError)(nil)
		granted := err == nil
		switch {
		case granted:
			var t *pb.Transition
			if t, err = c.awaitServing(ctx, g, epoch); err == nil {
				return t, nil
			}
			grants--
			if grants == 0 {
				return nil, err
			}
			ch = ch.after(err)
			ch.since = 0 // the history has this one's time
		case (ch.only != "" || tries >= triesWithout) && errors.As(err, &none):
			ch = ch.after(err)
		}
		if retry.Sleep(ctx, retryAfter(tries)) != nil || c.cfg.Clock.Now() > lastTry {
			return nil, err
		}
		latest, ok := c.cfg.State.Group(group)
		if !ok {
			return nil, fmt.Errorf("%w: group %q", hastate.ErrNotFound, group)
		}
		// Else a grant arrived during the pause: the next pass waits for its holder.
		if granted || latest.GetEpoch() <= g.GetEpoch() {
			g = latest
		}
	}
}

// patience is how long settle goes on trying.
func (c *Coordinator) patience(group string) time.Duration {
	g, _ := c.cfg.State.Group(group)
	return 2*promoteTimeout(g) + 4*max(c.cfg.Profile.Lease, time.Duration(g.GetTtlMs())*time.Millisecond)
}

// whereNow says who is primary, for errors.
func (c *Coordinator) whereNow(group string) string {
	g, _ := c.cfg.State.Group(group)
	switch g.GetPhase() {
	case pb.GroupPhase_GROUP_PHASE_SERVING:
		return fmt.Sprintf("%s is primary under epoch %d", g.GetHolder(), g.GetEpoch())
	case pb.GroupPhase_GROUP_PHASE_GRANTED:
		return fmt.Sprintf("%s is being promoted under epoch %d", g.GetHolder(), g.GetEpoch())
	}
	return "there is no primary now, the leader keeps trying"
}

func groupName(name string) string {
	return cmp.Or(name, hastate.DefaultGroup)
}
