// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"cmp"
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
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// probeTime is how long the model server of a target has to answer before anything is taken from
// the holder.
const probeTime = time.Second

// notReadyNow begins the reason of a candidate that looked ready.
const notReadyNow = "its model server failed a fresh health check: "

// byOperator is who noticed, in the history of an ordered transition.
const byOperator = "operator"

// Switchover moves primaryship in a planned way and returns when the target
// serves. The target is warmed and verified before anything is taken from the
// holder. If the target cannot serve, the former primary gets it back, or else
// the best candidate, and the error says where primaryship is.
func (c *Coordinator) Switchover(ctx context.Context, req *pb.SwitchoverRequest) (*pb.Transition, error) {
	reason := cause.OperatorPrefix + cmp.Or(req.GetReason(), "switchover")
	m := move{to: req.GetTo(), reason: reason, by: byOperator, reservesSpare: !cause.StepsBack(reason)}
	return c.moveTo(ctx, groupName(req.GetGroup()), m)
}

// moveTo is Switchover for whoever wants it.
func (c *Coordinator) moveTo(ctx context.Context, group string, m move) (*pb.Transition, error) {
	return c.carryOut(
		ctx,
		group,
		switchingOver,
		func(ctx context.Context, o *order, g *pb.Group) (*pb.Transition, error) {
			return c.switchover(ctx, o, g, m)
		},
	)
}

// move is a planned change of the primary: to whom (empty: the best), why, and who wants it.
type move struct {
	to, reason, by string
	// reservesSpare lets the move start a spare, and keep it as the primary.
	reservesSpare bool
}

func (c *Coordinator) switchover(ctx context.Context, o *order, g *pb.Group, m move) (*pb.Transition, error) {
	name := g.GetName()
	from := g.GetHolder()
	asked := m
	o.move.Store(&asked)
	if err := c.checkTarget(name, m.to); err != nil {
		return nil, err
	}
	switch {
	case g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING:
		return nil, fmt.Errorf("%w: group %q has no serving primary to switch from (%s): wait, or use failover",
			hastate.ErrPrecondition, name, c.whereNow(name))
	case m.to == from:
		return nil, fmt.Errorf("%w: %s is already the primary of group %q", hastate.ErrPrecondition, from, name)
	}
	ranked, consent, err := c.warmWhileServed(ctx, g, m)
	if err != nil {
		return nil, err
	}
	target := ranked[0].NodeID
	o.move.Store(&move{to: target, reason: m.reason, by: m.by})
	begun := c.cfg.Clock.Now()
	lost, err := c.fence(ctx, o, g, m.reason, target)
	if err != nil {
		return nil, err
	}
	if lost != "" {
		m.reason = fmt.Sprintf("%s; %s did not finish its requests: %s", m.reason, from, lost)
	}
	epoch, to, err := c.handover(ctx, g, ranked, consent, m, func() uint64 {
		return clock.Millis(c.cfg.Clock.Now().Sub(begun))
	})
	if err == nil {
		var t *pb.Transition
		if t, err = c.awaitServing(ctx, g, epoch); err == nil && to == target {
			if m.reservesSpare {
				c.moveReservation(ctx, name, from, to)
			}
			return t, nil
		}
	}
	if err == nil {
		return nil, fmt.Errorf("%w: switchover of group %q to %s was not done, the target withdrew its consent: %s",
			hastate.ErrPrecondition, name, target, c.whereNow(name))
	}
	// Never to nobody: back to the former primary, or to whoever can.
	now, _ := c.cfg.State.Group(name)
	_, again := c.settle(ctx, now, choice{
		want: election.WantForced, first: from, regrant: true, patient: true,
		reason: input.RecordText(fmt.Sprintf("switchover to %s failed: %s", target, hastate.Reason(err))), by: m.by,
	})
	if again != nil && !errors.Is(again, errMoved) {
		c.log.Warn("no primary after a failed switchover", "group", name, "error", again)
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	return nil, fmt.Errorf("%w: switchover of group %q to %s failed: %w; %s",
		hastate.ErrPrecondition, name, target, err, c.whereNow(name))
}

// checkTarget refuses a node that an operator named and that has no instance.
func (c *Coordinator) checkTarget(group, to string) error {
	var ids []string
	for _, in := range c.cfg.State.Instances(group) {
		ids = append(ids, in.GetNodeId())
	}
	if to == "" || slices.Contains(ids, to) {
		return nil
	}
	return fmt.Errorf("%w: node %q has no instance of group %q: name one of %s",
		hastate.ErrNotFound, to, group, strings.Join(ids, ", "))
}

// consent is the answer of a candidate to a nomination.
type consent struct {
	number uint64
	// asked is no later than the candidate's own reading of its clock, from which its
	// lease counts.
	asked clock.Instant
}

// warmWhileServed is warm for as long as the holder of g has its lease: that may take long, and
// nobody looks for the next primary meanwhile.
func (c *Coordinator) warmWhileServed(
	ctx context.Context,
	g *pb.Group,
	m move,
) ([]election.Candidate, consent, error) {
	served, stop := c.whileServed(ctx, g)
	ranked, given, err := c.warmWithSpares(served, g, m)
	lost := served.Err() != nil && ctx.Err() == nil
	stop()
	if err != nil && lost {
		err = fmt.Errorf("%w: %s lost group %q before a standby was ready: no switchover took place, %s",
			hastate.ErrPrecondition, g.GetHolder(), g.GetName(), whatFollows(g))
	}
	return ranked, given, err
}

// warm finds the target, brings it to READY and verifies that it is. It returns
// it, and after it the others that could take its place, and the target's consent.
func (c *Coordinator) warm(ctx context.Context, g *pb.Group, to string) ([]election.Candidate, consent, error) {
	name := g.GetName()
	digest := g.GetDesiredModel().GetDigest()
	// A target that was asked for may still have another model: it is told to load
	// the right one.
	ch := choice{only: to, never: g.GetHolder(), force: to != ""}
	ranked, refusals := c.rank(g, c.canvassForOrder(ctx, g, ch), ch)
	for i, cand := range ranked {
		if cand.Unwilling {
			refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: cand.WhyUnwilling()})
			continue
		}
		hot := cand.State == pb.InstanceState_INSTANCE_STATE_READY && (digest == "" || cand.ModelDigest == digest)
		given := consent{asked: c.cfg.Clock.Now()}
		var err error
		given.number, err = c.nominate(ctx, g, cand, false, !hot || cand.StandbyMode != "")
		if err != nil {
			if ctx.Err() != nil {
				return nil, given, ctx.Err()
			}
			refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: hastate.Reason(err)})
			continue
		}
		// How it stands is known from the last look at it, which may be older than the trouble that
		// it is in. A promotion would have to end in the same time, with nobody serving meanwhile.
		now, ok := c.canvassOne(ctx, name, cand.NodeID, probe{answer: probeTime, canary: promoteTimeout(g)})
		switch {
		case !ok:
			refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: "the node no longer responds"})
			continue
		case now.State == pb.InstanceState_INSTANCE_STATE_DOWN:
			refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: notReadyNow + now.Reason})
			continue
		case now.State != pb.InstanceState_INSTANCE_STATE_READY:
			refusals = append(refusals, election.Refusal{
				NodeID: cand.NodeID,
				Reason: "the instance cannot be made ready in advance: wake it manually, or use failover --force",
			})
			continue
		}
		fit, why := c.rank(g, []election.Candidate{now}, choice{only: to})
		if len(fit) == 0 {
			refusals = append(refusals, why...)
			continue
		}
		return append(fit, ranked[i+1:]...), given, nil
	}
	return nil, consent{}, fmt.Errorf("%w: no instance can take over group %q, nothing was changed: %w",
		hastate.ErrPrecondition, name, &noneError{refusals: refusals})
}

// fence lets the holder give up its epoch for another node. After a success it will not act again
// under it; lost is why its instance could not finish its requests, empty if it could.
func (c *Coordinator) fence(ctx context.Context, o *order, g *pb.Group, reason, to string) (lost string, err error) {
	// A stored policy may exceed the limit.
	drain := time.Duration(min(g.GetPolicy().GetDrainMs(), hastate.MaxDrainMillis)) * time.Millisecond
	if drain == 0 {
		drain = DefaultDrain
	}
	if cause.StepsBack(reason) {
		drain = max(drain, spare.DrainTime)
	}
	if !o.commit() {
		return "", context.Canceled
	}
	c.noteDrain(g.GetName(), g.GetEpoch())
	limited, cancel := context.WithTimeout(ctx, drain+2*c.cfg.Profile.FenceMargin+2*time.Second)
	defer cancel()
	var watching sync.WaitGroup
	lapsed, over := false, false
	watching.Go(func() {
		// A holder that drains renews. One that hangs, or has released the group without an answer
		// that got here, must not keep it from the next for as long as it may drain.
		lapsed = c.lapses(limited, g)
		over = !lapsed && limited.Err() == nil
		cancel()
	})
	r, err := c.cfg.Peers.Fence(limited, g.GetHolder(), &peerpb.FenceRequest{
		Group:   g.GetName(),
		Epoch:   g.GetEpoch(),
		DrainMs: uint32(drain.Milliseconds()),
		Reason:  input.RecordText(reason),
		To:      to,
	})
	cancel()
	watching.Wait()
	switch {
	case ctx.Err() != nil:
		return "", ctx.Err()
	case err != nil && lapsed:
		return "", fmt.Errorf("%w: %s did not release group %q before its lease expired: no switchover took place, %s",
			hastate.ErrPrecondition, g.GetHolder(), g.GetName(), whatFollows(g))
	case err != nil && over:
		return "", fmt.Errorf("%w: %s released group %q, but its response was lost: no switchover took place, %s",
			hastate.ErrPrecondition, g.GetHolder(), g.GetName(), whatFollows(g))
	case err != nil:
		return "", &hastate.OutcomeUnknownError{Reason: fmt.Sprintf(
			"%s did not respond to the request to release group %q (%v): nothing was changed as far as is known; "+
				"if that node did step down, it will release the group itself; %s",
			g.GetHolder(), g.GetName(), err, c.whereNow(g.GetName()))}
	case !r.GetFenced():
		c.noteDrain(g.GetName(), 0)
		return "", fmt.Errorf("%w: %s did not release group %q, nothing was changed: %s",
			hastate.ErrPrecondition, g.GetHolder(), g.GetName(), r.GetReason())
	}
	return r.GetReason(), nil
}

// whatFollows says what becomes of a group whose lease has run out.
func whatFollows(g *pb.Group) string {
	if g.GetPaused() || g.GetHeld() {
		return onlyLast(g)
	}
	return "another instance will take over"
}

// lapses waits until the lease of g has run out, and reports false if ctx ended or
// the epoch was over before.
func (c *Coordinator) lapses(ctx context.Context, g *pb.Group) bool {
	for {
		changed := c.cfg.State.Changed()
		now, _ := c.cfg.State.Group(g.GetName())
		if now.GetEpoch() != g.GetEpoch() || now.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT {
			return false
		}
		left := c.decide(now, 0, election.WantNone).Left
		if left == 0 {
			return true
		}
		if err := waitFor(ctx, changed, left); err != nil {
			return false
		}
	}
}

// handover moves the group from its fenced holder to the first of: the target,
// the former primary, the others, that consents. given is the target's consent: if it is
// recent it is not asked again, while nobody serves.
func (c *Coordinator) handover(
	ctx context.Context,
	g *pb.Group,
	ranked []election.Candidate,
	given consent,
	m move,
	took func() uint64,
) (uint64, string, error) {
	order := append([]election.Candidate{ranked[0], {NodeID: g.GetHolder()}}, ranked[1:]...)
	var refusals []election.Refusal
	for i, cand := range order {
		number := given.number
		err := error(nil)
		if i > 0 || c.cfg.Clock.Now().Sub(given.asked) > c.cfg.Profile.Renew/2 {
			number, err = c.nominate(ctx, g, cand, false, false)
		}
		if err != nil {
			refusals = append(refusals, election.Refusal{NodeID: cand.NodeID, Reason: hastate.Reason(err)})
			continue
		}
		kind := pb.TransitionKind_TRANSITION_KIND_SWITCHOVER
		why := m.reason
		if i > 0 {
			why = fmt.Sprintf("switchover to %s was not done: %s", ranked[0].NodeID, refusals[0].Reason)
		}
		if i == 1 {
			kind = pb.TransitionKind_TRANSITION_KIND_REGRANT
		}
		by := m.by
		if by == byOperator {
			by = "" // means the same, also to nodes that do not know the field
		}
		epoch, err := c.propose(ctx, g, number, &pb.Command{Op: &pb.Command_Handover{Handover: &pb.Handover{
			Group: g.GetName(), From: g.GetHolder(), IfEpoch: g.GetEpoch(), To: cand.NodeID, TtlMs: c.ttlMS(g),
			Nomination: number, Kind: kind, Reason: input.RecordText(why), GrantMs: took(), DetectedBy: by,
		}}})
		if err != nil {
			return 0, "", err
		}
		c.tell(ctx, g, cand.NodeID, number, epoch)
		c.log.Info("handed over",
			"group", g.GetName(),
			"from", g.GetHolder(),
			"to", cand.NodeID,
			"epoch", epoch,
			"kind", kindWord(kind))
		return epoch, cand.NodeID, nil
	}
	return 0, "", &noneError{refusals: refusals}
}
