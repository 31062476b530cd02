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
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/state/cause"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// idleLook is how often it is looked for rollouts while none is under way, and stepLook
	// how often at one that is.
	idleLook, stepLook = 500 * time.Millisecond, 200 * time.Millisecond
	// stepTimeout is for bringing one step to the log.
	stepTimeout = 5 * time.Second
)

// Rollouts carries out the rollouts of all groups until ctx ends, each in a goroutine of its
// own for which it waits; it returns ctx's error. Run has to run beside it. All that a
// rollout needs is in its record: the next leader goes on with it.
func (c *Coordinator) Rollouts(ctx context.Context) error {
	under := map[string]chan struct{}{}
	for pause := time.Duration(0); retry.Sleep(ctx, pause) == nil; pause = idleLook {
		for group, ended := range under {
			select {
			case <-ended:
				delete(under, group)
			default:
			}
		}
		for _, r := range c.cfg.State.Rollouts() {
			if _, known := under[r.GetGroup()]; known || !rollout.Active(r) {
				continue
			}
			ended := make(chan struct{})
			under[r.GetGroup()] = ended
			go func() {
				defer close(ended)
				c.rollOut(ctx, r.GetGroup())
			}()
		}
	}
	for _, ended := range under {
		<-ended
	}
	return ctx.Err()
}

// rollOut carries out the rollout of one group to its end.
func (c *Coordinator) rollOut(ctx context.Context, group string) {
	said := ""
	seen := newMemory(c.cfg.Clock.Now())
	for ctx.Err() == nil {
		r, _ := c.cfg.State.Rollout(group)
		if !rollout.Active(r) {
			return
		}
		v := c.viewRollout(ctx, r, seen)
		d := rollout.Next(v)
		if d.Step == rollout.Wait {
			if d.Reason != said {
				said = d.Reason
				c.log.Debug("the rollout is waiting", "group", group, "reason", said)
			}
			_ = retry.Sleep(ctx, stepLook)
			continue
		}
		err := c.advance(ctx, v, d)
		seen.stepped(r, d, err, c.cfg.Clock.Now())
		if err != nil && ctx.Err() == nil {
			c.log.Debug("rollout step failed", "group", group, "step", d.Step, "peer", d.Node, "error", err)
			_ = retry.Sleep(ctx, stepLook)
		}
	}
}

// viewRollout is what is to be known for the next step. The times are read last: they may
// only be too long by what the canvass took.
func (c *Coordinator) viewRollout(ctx context.Context, r *pb.Rollout, seen *memory) rollout.View {
	g, _ := c.cfg.State.Group(r.GetGroup())
	v := rollout.View{Rollout: r, Group: g}
	answers := map[string]election.Candidate{}
	if r.GetPaused() {
		*seen = *newMemory(c.cfg.Clock.Now()) // nobody looks
	} else {
		for _, cand := range c.canvass(ctx, c.cfg.State.Instances(r.GetGroup())) {
			answers[cand.NodeID] = cand
		}
		v.Died = seen.died(answers, c.cfg.Clock.Now())
		seen.complete(answers, c.cfg.Clock.Now())
	}
	var records []*pb.Instance
	for _, i := range c.cfg.State.Instances(r.GetGroup()) {
		cand, answered := answers[i.GetNodeId()]
		if answered || !spare.Rests(i) {
			records = append(records, i)
		}
		if spare.Rests(i) {
			continue // unless it is needed, it tries the new version when the rollout has ended
		}
		if !answered {
			cand = election.Candidate{NodeID: i.GetNodeId(), Tags: i.GetTags()}
		}
		v.Instances = append(v.Instances, cand)
		if condition.Of(i).AnswersWrongly() && i.GetModel().GetDigest() == cand.ModelDigest {
			v.Wrong = append(v.Wrong, i.GetNodeId())
		}
	}
	if standby, needed := spare.ForRollout(g, r, records); needed {
		v.Instances = append(v.Instances, standby)
	}
	c.offSite(g).Mark(v.Instances)
	c.measure(ctx, &v, seen)
	v.Tried = append(rollout.Tried(r, c.cfg.State.History), seen.refused...)
	v.Last = seen.last
	now := c.cfg.Clock.Now()
	if rollout.Serves(v) {
		seen.served = now
	}
	v.Unserved = now.Sub(seen.served)
	since := func(index uint64) time.Duration { return max(0, now.Sub(c.storedAt(index))) }
	v.InPhase = since(r.GetPhaseIndex())
	v.InStep = since(r.GetStepIndex())
	v.InEpoch = since(g.GetEpoch())
	return v
}

// measure adds to a view what has become of clients' requests. Without balancing, only the primary
// has any.
func (c *Coordinator) measure(ctx context.Context, v *rollout.View, seen *memory) {
	r := v.Rollout
	g := v.Group
	if r.GetPlan().GetMaxErrorPermille() == 0 ||
		r.GetPaused() ||
		r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_RUNNING ||
		g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
		return
	}
	var calls sync.WaitGroup
	all := make([]rollout.Traffic, len(v.Instances))
	for i, cand := range v.Instances {
		if cand.NodeID == g.GetHolder() || cand.State != pb.InstanceState_INSTANCE_STATE_UNSPECIFIED {
			calls.Go(func() { all[i] = c.traffic(ctx, r, g, cand.NodeID) })
		}
	}
	calls.Wait()
	var previous rollout.Traffic
	var upgraded uint64
	v.StandbyTraffic = map[string]rollout.Traffic{}
	for i, cand := range v.Instances {
		if cand.NodeID == g.GetHolder() {
			v.Traffic = all[i]
		} else {
			v.StandbyTraffic[cand.NodeID] = all[i]
		}
		switch cand.ModelDigest {
		case r.GetTarget().GetDigest():
			upgraded += all[i].Requests
		case r.GetPrevious().GetDigest():
			previous.Requests += all[i].Requests
			previous.Failed += all[i].Failed
		}
	}
	if upgraded > 0 && previous.Requests > 0 {
		seen.baseline = previous
	}
	v.Baseline = seen.baseline
}

// traffic asks a node about the requests that have passed its gate to its instance. The node counts
// from the step or the grant on, so it does not matter who leads. No response is no evidence: the
// next poll asks again.
func (c *Coordinator) traffic(ctx context.Context, r *pb.Rollout, g *pb.Group, node string) rollout.Traffic {
	var answer *peerpb.CanvassResponse
	err := c.call(ctx, c.lead(), func(ctx context.Context) (err error) {
		answer, err = c.cfg.Peers.Canvass(ctx, node, &peerpb.CanvassRequest{
			Group:      g.GetName(),
			CountSince: max(r.GetStepIndex(), g.GetEpoch()),
		})
		return err
	})
	if err != nil {
		c.log.Debug("cannot get the error count for the rollout", "group", g.GetName(), "peer", node, "error", err)
	}
	return rollout.Traffic{Requests: answer.GetRequests(), Failed: answer.GetFailed()}
}

// advance brings a step to the log and, if it is a switchover, carries that out.
func (c *Coordinator) advance(ctx context.Context, v rollout.View, d rollout.Decision) error {
	r := v.Rollout
	if d.Step != rollout.Switch || v.Group.GetDesiredModel().GetDigest() != rollout.Goal(r).GetDigest() {
		if err := c.noteStep(ctx, r, d); err != nil {
			return err
		}
	}
	if d.Step != rollout.Switch {
		return nil
	}
	_, err := c.moveTo(ctx, r.GetGroup(), c.rolloutMove(r, d.Node))
	if err == nil || ctx.Err() != nil || errors.Is(err, hastate.ErrOutcomeUnknown) {
		return err // the next look says how it ended
	}
	tried := slices.ContainsFunc(c.cfg.State.History(r.GetGroup(), 10), func(t *pb.Transition) bool {
		return t.GetTo() == d.Node &&
			t.GetEpoch() > v.Group.GetEpoch() &&
			t.GetOutcome() == pb.TransitionOutcome_TRANSITION_OUTCOME_FAILED
	})
	if r, _ = c.cfg.State.Rollout(r.GetGroup()); !tried || r.GetPhase() != pb.RolloutPhase_ROLLOUT_PHASE_RUNNING {
		// Whatever has become of the group, the target was not tried, or there is no other way.
		_ = retry.Sleep(ctx, firstRetry)
		return err
	}
	// It was granted and could not serve with the target.
	return errors.Join(err, c.noteStep(ctx, r, rollout.Decision{Step: rollout.GoBack, Reason: hastate.Reason(err)}))
}

// rolloutMove is the switchover of a rollout. An operator has wanted the way to the target; the way
// back may have begun by itself.
func (c *Coordinator) rolloutMove(r *pb.Rollout, to string) move {
	m := move{to: to, reason: cause.RolloutPrefix + modelText(r.GetTarget()), by: c.cfg.NodeID}
	why, ordered := strings.CutPrefix(r.GetReason(), byOperator)
	if r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING {
		why, ordered = "", true
	} else {
		m.reason += " rolled back"
	}
	if ordered {
		m.reason = cause.OperatorPrefix + m.reason
		m.by = byOperator
	}
	if why = strings.TrimPrefix(why, ": "); why != "" {
		m.reason += ": " + why
	}
	m.reason = input.RecordText(m.reason)
	return m
}

// noteStep brings a step to the log, if the rollout is still what was looked at.
func (c *Coordinator) noteStep(ctx context.Context, r *pb.Rollout, d rollout.Decision) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	cmd := &pb.Command{Op: &pb.Command_AdvanceRollout{AdvanceRollout: &pb.AdvanceRollout{
		Group:      r.GetGroup(),
		IfRevision: r.GetRevision(),
		Step:       d.Step,
		NodeId:     d.Node,
		Reason:     input.RecordText(d.Reason),
	}}}
	res, err := c.cfg.Proposer.Propose(ctx, cmd)
	if err == nil {
		err = hastate.FromResult(res, r.GetGroup(), 0)
	}
	if err != nil {
		return fmt.Errorf("record a rollout step: %w", err)
	}
	level := c.log.Info
	if d.Step == rollout.GoBack || d.Step == rollout.GiveUp {
		level = c.log.Warn
	}
	level(
		"rollout",
		"group",
		r.GetGroup(),
		"step",
		d.Step,
		"peer",
		d.Node,
		"model",
		modelText(rollout.Goal(r)),
		"reason",
		d.Reason,
	)
	return nil
}

// modelText is a model for people.
func modelText(m *pb.ModelRef) string {
	if m.GetName() == "" {
		return m.GetDigest()
	}
	return m.GetName() + ":" + m.GetVersion()
}
