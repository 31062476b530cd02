// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Failover takes primaryship from the holder, whatever its health, and returns when another
// instance serves. With force it ends a switchover that is under way. The holder's lease is not
// renewed any more; if it does not give up by itself the lease is waited out. ErrPrecondition, and
// nothing is changed, if the request is about another epoch than the group has by then.
func (c *Coordinator) Failover(ctx context.Context, req *pb.FailoverRequest) (*pb.Transition, error) {
	group := groupName(req.GetGroup())
	var ended overridden
	if req.GetForce() {
		var err error
		if ended, err = c.override(ctx, group, req); err != nil {
			return nil, err
		}
	}
	return c.carryOut(ctx, group, "failover", func(ctx context.Context, o *order, g *pb.Group) (*pb.Transition, error) {
		if t := c.doneBefore(ctx, ended, req); t != nil {
			return t, nil
		}
		t, err := c.failover(ctx, o, g, req, ended)
		if err != nil { // the handover may have been in the log, and not yet known here
			if done := c.doneBefore(ctx, ended, req); done != nil {
				return done, nil
			}
		}
		return t, err
	})
}

// failover prefers who was found for it when it ended a switchover, if it has.
func (c *Coordinator) failover(
	ctx context.Context,
	o *order,
	g *pb.Group,
	req *pb.FailoverRequest,
	ended overridden,
) (*pb.Transition, error) {
	name := g.GetName()
	if err := c.stillMeant(g, req); err != nil {
		return nil, err
	}
	ch, err := c.replacement(ctx, g, req, ended.next)
	if err != nil {
		return nil, err
	}
	ch.reason = ended.noted(ch.reason)
	if !o.commit() {
		return nil, context.Canceled
	}
	var fencing sync.WaitGroup
	defer fencing.Wait()
	fenceCtx, cancel := context.WithTimeout(ctx, c.cfg.Profile.Lease+time.Second)
	defer cancel()
	if g.GetPhase() != pb.GroupPhase_GROUP_PHASE_VACANT {
		if err := c.revoke(ctx, g, ch.reason); err != nil {
			return nil, err
		}
		fencing.Go(func() {
			// Best effort: it makes the holder release sooner.
			r, err := c.cfg.Peers.Fence(fenceCtx, g.GetHolder(), &peerpb.FenceRequest{
				Group:  name,
				Epoch:  g.GetEpoch(),
				Reason: ch.reason,
			})
			if err != nil || !r.GetFenced() {
				c.log.Info("the holder did not release its lease; waiting for the lease to expire",
					"group", name,
					"peer", g.GetHolder(),
					"reason", r.GetReason(),
					"error", err)
			}
		})
	}
	t, err := c.settle(ctx, g, ch)
	switch {
	case err == nil && req.GetTo() != "" && t.GetTo() != req.GetTo():
		return nil, fmt.Errorf("%w: failover of group %q to %s was not done, another instance took over (%s): %s",
			hastate.ErrPrecondition, name, req.GetTo(), t.GetReason(), c.whereNow(name))
	case err == nil && ch.never != "" && t.GetTo() == ch.never:
		return nil, fmt.Errorf("%w: failover of group %q was not done, no other instance could take over and serve: %s",
			hastate.ErrPrecondition, name, c.whereNow(name))
	case err == nil:
		return t, nil
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, errMoved):
		return nil, fmt.Errorf("%w: failover of group %q: %w; %s", hastate.ErrPrecondition, name, err, c.whereNow(name))
	}
	return nil, fmt.Errorf(
		"%w: failover of group %q: the former primary's lease was ended, but no other instance could take over: %w; %s",
		hastate.ErrPrecondition, name, err, c.whereNow(name),
	)
}

// stillMeant refuses a failover that was asked for when the group had another epoch: whoever holds
// it now is not who was to go. What follows is about the epoch of g, which the log compares.
func (c *Coordinator) stillMeant(g *pb.Group, req *pb.FailoverRequest) error {
	if req.IfEpoch == nil || req.GetIfEpoch() == g.GetEpoch() {
		return nil
	}
	return fmt.Errorf("%w: group %q is already past epoch %d, which this failover targeted: nothing was done, %s",
		hastate.ErrPrecondition, g.GetName(), req.GetIfEpoch(), c.whereNow(g.GetName()))
}

// replacement finds who can take over, before anything is changed: prefer, if that can, or else the
// best. Others have their turn if it fails later.
func (c *Coordinator) replacement(
	ctx context.Context,
	g *pb.Group,
	req *pb.FailoverRequest,
	prefer string,
) (choice, error) {
	name := g.GetName()
	holder := election.LastHolder(g)
	if err := c.checkTarget(name, req.GetTo()); err != nil {
		return choice{}, err
	}
	ch := choice{
		want:    election.WantForced,
		only:    req.GetTo(),
		first:   prefer,
		never:   holder,
		force:   req.GetForce(),
		patient: true,
		reason:  cause.OperatorPrefix + "failover",
		by:      byOperator,
		since:   c.cfg.Clock.Now(),
	}
	if req.GetReason() != "" {
		ch.reason = input.RecordText(cause.OperatorPrefix + req.GetReason())
	}
	alone := !slices.ContainsFunc(c.cfg.State.Instances(name), func(i *pb.Instance) bool {
		return i.GetNodeId() != holder
	})
	vacant := g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT
	switch {
	case g.GetHeld() && !req.GetForce():
		return ch, fmt.Errorf("%w: group %q is held after repeated failovers: "+
			"investigate the cause, then resume the group, or use --force",
			hastate.ErrPrecondition, name)
	case vacant, alone && req.GetForce():
		ch.never = "" // whoever held it has nothing to be taken from, or there is nobody else
	case holder == req.GetTo():
		return ch, fmt.Errorf("%w: %s is already the primary of group %q: name another node",
			hastate.ErrPrecondition, holder, name)
	}
	candidates := c.canvassForOrder(ctx, g, ch)
	next, refusals := c.able(ctx, g, candidates, ch)
	if next != "" {
		ch.first = next
		return ch, nil
	}
	who, advice := "no instance can", "--force also accepts a warm or live instance"
	if req.GetForce() {
		advice = "start an instance first"
	}
	if others := ch; req.GetTo() != "" {
		who = req.GetTo() + " cannot"
		others.only = ""
		if next, _ := c.able(ctx, g, candidates, others); next != "" {
			advice = next + " is ready: name it with --to, or omit --to"
		}
	}
	return ch, fmt.Errorf("%w: %s take over group %q, nothing was changed (%s): %w",
		hastate.ErrPrecondition, who, name, advice, &noneError{refusals: refusals})
}

// able is the best candidate of a choice whose model server answers just now and that consents to
// take over, empty if there is none, and why better ones, or all, are not. The model servers are
// asked all at once: it takes no longer than probeTime for them.
func (c *Coordinator) able(
	ctx context.Context,
	g *pb.Group,
	candidates []election.Candidate,
	ch choice,
) (string, []election.Refusal) {
	ranked, refusals := c.rank(g, candidates, ch)
	ctx, cancel := context.WithCancel(ctx)
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel()
	answers := make([]chan string, len(ranked))
	for i, cand := range ranked {
		answers[i] = make(chan string, 1)
		asking.Go(func() { answers[i] <- c.unfit(ctx, g, cand, ch.force) })
	}
	for i, cand := range ranked {
		why := <-answers[i]
		// Without a holder nothing can be lost, and it is asked for its consent only when that is
		// needed.
		if why == "" && g.GetHolder() != "" && cand.NodeID != g.GetHolder() {
			if err := c.confirm(ctx, g, cand, ch.force); err != nil {
				why = hastate.Reason(err)
			}
		}
		if why == "" {
			return cand.NodeID, refusals
		}
		refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: why})
	}
	return "", refusals
}

// unfit is why a candidate cannot take over in a failover, empty if it can. Its model server is
// asked: how it stands is known from the last look at it, which may be older than the trouble that
// it is in. The holder itself is taken for fit: it has yet to give up.
func (c *Coordinator) unfit(ctx context.Context, g *pb.Group, cand election.Candidate, force bool) string {
	switch {
	case cand.State != pb.InstanceState_INSTANCE_STATE_READY && !cand.Suspended() && !force:
		return "the instance is not ready"
	case cand.NodeID == g.GetHolder():
		return ""
	}
	now, ok := c.canvassOne(ctx, g.GetName(), cand.NodeID, probe{answer: probeTime - c.lead()})
	switch {
	case !ok:
		return "the node no longer responds"
	case now.State == pb.InstanceState_INSTANCE_STATE_DOWN:
		return notReadyNow + now.Reason
	}
	return ""
}

// revoke ends the renewals of the group's epoch.
func (c *Coordinator) revoke(ctx context.Context, g *pb.Group, reason string) error {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.Profile.Lease)
	defer cancel()
	res, err := c.cfg.Proposer.Propose(ctx, &pb.Command{Op: &pb.Command_Revoke{Revoke: &pb.Revoke{
		Group: g.GetName(), IfEpoch: g.GetEpoch(), Reason: reason,
	}}})
	if err == nil {
		err = hastate.FromResult(res, g.GetName(), g.GetEpoch())
	}
	now, _ := c.cfg.State.Group(g.GetName())
	if err != nil && now.GetEpoch() == g.GetEpoch() && now.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT {
		return nil // the holder was faster
	}
	if err != nil {
		return fmt.Errorf("failover of group %q: revoke epoch %d of %s: %w; %s",
			g.GetName(), g.GetEpoch(), g.GetHolder(), err, c.whereNow(g.GetName()))
	}
	return nil
}

// explainExpiry is whyExpired, but does not blame a model server that went down with its node.
func (c *Coordinator) explainExpiry(g *pb.Group, candidates []election.Candidate) string {
	if slices.ContainsFunc(candidates, func(cand election.Candidate) bool {
		return cand.NodeID == g.GetHolder() &&
			cand.State != pb.InstanceState_INSTANCE_STATE_READY &&
			cand.RunsSince > c.cfg.StoredAt(g.GetLastRenew())
	}) {
		return fmt.Sprintf(": node %s was restarted", g.GetHolder())
	}
	return whyExpired(g.GetHolder(), candidates)
}

// whyExpired is what the canvass has shown of a holder whose lease ran out: in the history a lost
// host and a model server that hangs would look the same.
func whyExpired(holder string, candidates []election.Candidate) string {
	i := slices.IndexFunc(candidates, func(cand election.Candidate) bool { return cand.NodeID == holder })
	if i < 0 {
		return fmt.Sprintf(": node %s does not respond", holder)
	}
	switch cand := candidates[i]; {
	case cand.State != pb.InstanceState_INSTANCE_STATE_READY:
		return strings.TrimSuffix(fmt.Sprintf(": the instance of %s is not ready: %s", holder, cand.Reason), ": ")
	case cand.AilingSince != 0 && cand.Reason != "": // it is not silent yet, or the log does not know
		return fmt.Sprintf(": the instance of %s was ready when last seen, and its node was releasing the lease: %s",
			holder, cand.Reason)
	}
	return fmt.Sprintf(": node %s responds, and its instance was ready when last seen", holder)
}

// ailingSince is when the trouble of a holder began that gives up its lease, 0 if it did not say
// so.
func ailingSince(holder string, candidates []election.Candidate) clock.Instant {
	for _, cand := range candidates {
		if cand.NodeID == holder {
			return cand.AilingSince
		}
	}
	return 0
}
