// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"
	"strings"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	rolloutRunning     = pb.RolloutPhase_ROLLOUT_PHASE_RUNNING
	rolloutRollingBack = pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
	rolloutDone        = pb.RolloutPhase_ROLLOUT_PHASE_DONE
	rolloutRolledBack  = pb.RolloutPhase_ROLLOUT_PHASE_ROLLED_BACK
	rolloutFailed      = pb.RolloutPhase_ROLLOUT_PHASE_FAILED

	// defaultStepMillis is for a rollout whose plan has none.
	defaultStepMillis = 600_000
	// maxRolloutInstances bounds what one record holds.
	maxRolloutInstances = 1024
)

func precondition(why string) *pb.Result {
	return &pb.Result{Code: pb.ResultCode_RESULT_CODE_PRECONDITION, Message: why}
}

func (s *State) rollout(group string) *pb.Rollout {
	r, _ := s.get(TableRollouts, group).(*pb.Rollout)
	return r
}

// moves reports whether a rollout is under way.
func moves(r *pb.Rollout) bool {
	return r.GetPhase() == rolloutRunning || r.GetPhase() == rolloutRollingBack
}

// storeRollout writes a rollout that nobody else refers to.
func (s *State) storeRollout(e Env, r *pb.Rollout) *pb.Result {
	r.Revision = s.next()
	s.put(TableRollouts, r.GetGroup(), r)
	s.change(e, Event{Rollout: r})
	return ok()
}

func checkPlan(p *pb.RolloutPlan) *pb.Result {
	if _, known := pb.RolloutStrategy_name[int32(p.GetStrategy())]; !known {
		return invalid("rollout strategy %d is not known", p.GetStrategy())
	}
	for _, t := range []struct {
		name string
		ms   uint64
	}{{"bake_ms", p.GetBakeMs()}, {"step_ms", p.GetStepMs()}, {"whole_ms", p.GetWholeMs()}} {
		if t.ms > hastate.MaxPolicyMillis {
			return overLimit(t.name, hastate.MaxPolicyMillis, t.ms)
		}
	}
	if p.GetMaxUnavailable() > maxRolloutInstances {
		return overLimit("max_unavailable", maxRolloutInstances, uint64(p.GetMaxUnavailable()))
	}
	if p.GetMaxErrorPermille() > 1000 {
		return overLimit("max_error_permille", 1000, uint64(p.GetMaxErrorPermille()))
	}
	return nil
}

// planWithDefaults is a copy whose unset fields have their values.
func planWithDefaults(p *pb.RolloutPlan) *pb.RolloutPlan {
	n := &pb.RolloutPlan{}
	if p != nil {
		n = clone(p)
	}
	if n.GetStrategy() == pb.RolloutStrategy_ROLLOUT_STRATEGY_UNSPECIFIED {
		n.Strategy = pb.RolloutStrategy_ROLLOUT_STRATEGY_ROLLING
	}
	if n.GetMaxUnavailable() == 0 {
		n.MaxUnavailable = 1
	}
	if n.GetStepMs() == 0 {
		n.StepMs = defaultStepMillis
	}
	if n.GetWholeMs() == 0 {
		n.WholeMs = hastate.DefaultRolloutMillis
	}
	return n
}

// startRollout makes the record. What the group has now becomes what it gets back.
func (s *State) startRollout(e Env, c *pb.StartRollout) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup(), checkModelRef(c.GetTarget()), checkPlan(c.GetPlan()))
	if bad != nil {
		return bad
	}
	if cur := s.rollout(c.GetGroup()); moves(cur) {
		return precondition("a rollout of group " + g.GetName() + " to " + modelName(cur.GetTarget()) +
			" is under way: wait until it ends, or abort it")
	}
	target, bad := s.registered(c.GetTarget())
	if bad != nil {
		return bad
	}
	previous := s.served(g)
	switch {
	case previous == nil:
		return precondition("nothing says which model group " + g.GetName() +
			" has now, so that there would be no way back: say it with hactl group set --model")
	case previous.GetDigest() == target.GetDigest():
		return precondition("group " + g.GetName() + " has " + modelName(target) +
			" already: instances that do not are brought to it by themselves")
	}
	if g.GetDesiredModel().GetDigest() != previous.GetDigest() {
		n := clone(g)
		n.DesiredModel = clone(previous)
		s.storeGroup(e, n, nil)
	}
	return s.storeRollout(e, &pb.Rollout{
		Group: g.GetName(), Number: e.Index, Target: target, Previous: previous, Plan: planWithDefaults(c.GetPlan()),
		Phase: rolloutRunning, PhaseIndex: e.Index, StepIndex: e.Index, StartedUnixMs: e.Wall,
	})
}

// registered completes a reference to a version that is in use.
func (s *State) registered(ref *pb.ModelRef) (*pb.ModelRef, *pb.Result) {
	m := s.model(ref.GetName(), ref.GetVersion())
	switch {
	case m == nil:
		return nil, notFound("model %q version %q is not registered: register it first",
			ref.GetName(), ref.GetVersion())
	case ref.GetDigest() != "" && ref.GetDigest() != m.GetRef().GetDigest():
		return nil, invalid("model %q version %q is registered with digest %s, not %s",
			ref.GetName(), ref.GetVersion(), m.GetRef().GetDigest(), ref.GetDigest())
	case m.GetRetiredUnixMs() != 0:
		return nil, retired(ref)
	}
	return clone(m.GetRef()), nil
}

// served is the model that a group has: what its primary says, or else what the group wants.
func (s *State) served(g *pb.Group) *pb.ModelRef {
	if g.GetHolder() != "" {
		if has := s.instance(g.GetName(), g.GetHolder()).GetModel(); checkDigest(has.GetDigest()) == nil {
			if want := g.GetDesiredModel(); want.GetDigest() == has.GetDigest() {
				return clone(want) // it has name and version for certain
			}
			return clone(has)
		}
	}
	if g.GetDesiredModel() == nil {
		return nil
	}
	return clone(g.GetDesiredModel())
}

// steerRollout does what an operator wants.
func (s *State) steerRollout(e Env, c *pb.SteerRollout) *pb.Result {
	bad := firstBad(checkGroup(c.GetGroup()), checkReason(c.GetReason()), checkReason(c.GetPauseReason()))
	if bad != nil {
		return bad
	}
	cur := s.rollout(c.GetGroup())
	if cur == nil {
		return notFound("a rollout of group %q", c.GetGroup())
	}
	reason := "operator"
	if c.GetReason() != "" {
		reason += ": " + c.GetReason()
	}
	n := clone(cur)
	switch order := c.GetOrder(); order {
	case pb.RolloutOrder_ROLLOUT_ORDER_PAUSE, pb.RolloutOrder_ROLLOUT_ORDER_RESUME:
		pause := order == pb.RolloutOrder_ROLLOUT_ORDER_PAUSE
		switch {
		case !moves(cur):
			return precondition("no rollout of group " + c.GetGroup() + " is under way: the last one has ended")
		case cur.GetPaused() == pause && (c.GetPauseReason() == "" || c.GetPauseReason() == cur.GetPauseReason()):
			return ok()
		}
		n.Paused = pause
		n.PauseReason = c.GetPauseReason()
		if !pause { // the times allowed begin anew
			n.PhaseIndex = e.Index
			n.StepIndex = e.Index
		}
	case pb.RolloutOrder_ROLLOUT_ORDER_ABORT, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK:
		if order == pb.RolloutOrder_ROLLOUT_ORDER_ABORT && cur.GetPhase() == rolloutRollingBack {
			s.giveUp(e, n, cutText(reason)) // whoever is stuck must get out
			break
		}
		if bad := s.checkWayBack(cur, order); bad != nil {
			return bad
		}
		goBack(e, n, cutText(reason))
	default:
		return invalid("rollout order %d is not known", order)
	}
	return s.storeRollout(e, n)
}

// checkWayBack refuses to take back what cannot be.
func (s *State) checkWayBack(r *pb.Rollout, order pb.RolloutOrder) *pb.Result {
	switch r.GetPhase() {
	case rolloutRunning:
		return nil
	case rolloutRollingBack:
		return precondition("the rollout of group " + r.GetGroup() +
			" is being taken back already: abort ends that, wherever the instances are")
	case rolloutDone:
		if order == pb.RolloutOrder_ROLLOUT_ORDER_ABORT {
			return precondition(
				"no rollout of group " + r.GetGroup() + " is under way: the last one is done, rollback takes it back",
			)
		}
		if s.group(r.GetGroup()).GetDesiredModel().GetDigest() != r.GetTarget().GetDigest() {
			return precondition("group " + r.GetGroup() +
				" was given another model after its last rollout: start a rollout to the one that you want")
		}
		return nil
	}
	return precondition("the last rollout of group " + r.GetGroup() + " was taken back already: the group wants " +
		modelName(r.GetPrevious()))
}

// goBack turns a rollout round. It changes n.
func goBack(e Env, n *pb.Rollout, reason string) {
	n.Phase = rolloutRollingBack
	n.Paused = false
	n.PauseReason = ""
	n.Reason = reason
	n.EndedUnixMs = 0
	n.PhaseIndex = e.Index
	n.StepIndex = e.Index
}

// giveUp ends a rollout on its way back, wherever the instances are. It changes n.
func (s *State) giveUp(e Env, n *pb.Rollout, reason string) {
	s.wantModel(e, n)
	n.Phase = rolloutFailed
	n.Paused = false
	n.PauseReason = ""
	n.Reason = reason
	n.EndedUnixMs = e.Wall
}

// cutText shortens a text to what a record takes.
func cutText(s string) string {
	if len(s) > hastate.MaxTextBytes {
		s = strings.ToValidUTF8(s[:hastate.MaxTextBytes], "")
	}
	return s
}

// advanceRollout makes one step that the leader has decided on.
func (s *State) advanceRollout(e Env, c *pb.AdvanceRollout) *pb.Result {
	if bad := firstBad(checkGroup(c.GetGroup()), checkReason(c.GetReason())); bad != nil {
		return bad
	}
	cur := s.rollout(c.GetGroup())
	switch {
	case cur == nil:
		return notFound("a rollout of group %q", c.GetGroup())
	case cur.GetRevision() != c.GetIfRevision():
		return conflict("rollout/"+c.GetGroup(), cur.GetRevision(), "the rollout has changed")
	case !moves(cur) || cur.GetPaused():
		return precondition("the rollout of group " + c.GetGroup() + " does not move")
	}
	n := clone(cur)
	forth := cur.GetPhase() == rolloutRunning
	n.StepIndex = e.Index
	switch c.GetStep() {
	case pb.RolloutStep_ROLLOUT_STEP_TAKE, pb.RolloutStep_ROLLOUT_STEP_PASS:
		if bad := s.stepInstance(n, c); bad != nil {
			return bad
		}
	case pb.RolloutStep_ROLLOUT_STEP_SWITCH:
		s.wantModel(e, n)
	case pb.RolloutStep_ROLLOUT_STEP_END:
		s.wantModel(e, n)
		n.Phase = rolloutRolledBack
		n.EndedUnixMs = e.Wall
		if forth {
			n.Phase = rolloutDone
		}
	case pb.RolloutStep_ROLLOUT_STEP_GO_BACK:
		if !forth {
			return precondition("the rollout of group " + c.GetGroup() + " is being taken back already")
		}
		goBack(e, n, c.GetReason())
	case pb.RolloutStep_ROLLOUT_STEP_GIVE_UP:
		if forth {
			return precondition("a rollout is taken back before it is given up")
		}
		s.giveUp(e, n, c.GetReason())
	default:
		return invalid("rollout step %d is not known", c.GetStep())
	}
	return s.storeRollout(e, n)
}

// goalOf is the model that the phase of a rollout is about.
func goalOf(r *pb.Rollout) *pb.ModelRef {
	if r.GetPhase() == rolloutRunning {
		return r.GetTarget()
	}
	return r.GetPrevious()
}

// wantModel lets the group want the model that the rollout is about now.
func (s *State) wantModel(e Env, r *pb.Rollout) {
	g := s.group(r.GetGroup())
	goal := goalOf(r)
	if g == nil || g.GetDesiredModel().GetDigest() == goal.GetDigest() {
		return
	}
	n := clone(g)
	n.DesiredModel = clone(goal)
	s.storeGroup(e, n, nil)
}

// stepInstance notes a TAKE or a PASS of one instance in n.
func (s *State) stepInstance(n *pb.Rollout, c *pb.AdvanceRollout) *pb.Result {
	if bad := checkNode(c.GetNodeId()); bad != nil {
		return bad
	}
	if s.instance(c.GetGroup(), c.GetNodeId()) == nil {
		return notFound("instance of node %q in group %q", c.GetNodeId(), c.GetGroup())
	}
	i, found := instanceOf(n, c.GetNodeId())
	if c.GetStep() == pb.RolloutStep_ROLLOUT_STEP_PASS {
		if !found || n.GetInstances()[i].GetDesired().GetDigest() != goalOf(n).GetDigest() {
			return precondition("the instance of " + c.GetNodeId() + " was not told to get " + modelName(goalOf(n)))
		}
		n.Instances[i].State = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_PASSED
		n.Instances[i].Reason = ""
		return nil
	}
	if !found {
		if len(n.GetInstances()) >= maxRolloutInstances {
			return overLimit("instances of a rollout", maxRolloutInstances, uint64(len(n.GetInstances()))+1)
		}
		n.Instances = slices.Insert(n.Instances, i, &pb.RolloutInstance{NodeId: c.GetNodeId()})
	}
	n.Instances[i].Desired = clone(goalOf(n))
	n.Instances[i].State = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING
	return nil
}

// instanceOf finds the place of a node's instance.
func instanceOf(r *pb.Rollout, node string) (int, bool) {
	return slices.BinarySearchFunc(r.GetInstances(), node, func(i *pb.RolloutInstance, id string) int {
		return strings.Compare(i.GetNodeId(), id)
	})
}

// refuseModel notes that an instance could not be brought to what it should have. Late
// news of an earlier rollout, or way, change nothing.
func (s *State) refuseModel(e Env, c *pb.RefuseModel) *pb.Result {
	if bad := firstBad(checkGroup(c.GetGroup()), checkNode(c.GetNodeId()), checkReason(c.GetReason())); bad != nil {
		return bad
	}
	cur := s.rollout(c.GetGroup())
	i, found := instanceOf(cur, c.GetNodeId())
	if !moves(cur) ||
		cur.GetNumber() != c.GetNumber() ||
		!found ||
		cur.GetInstances()[i].GetDesired().GetDigest() != c.GetDigest() ||
		cur.GetInstances()[i].GetState() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING {
		return precondition("no rollout waits for this instance")
	}
	n := clone(cur)
	n.StepIndex = e.Index
	n.Instances[i].State = pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED
	n.Instances[i].Reason = c.GetReason()
	return s.storeRollout(e, n)
}

// modelName is a version for people.
func modelName(ref *pb.ModelRef) string {
	if ref.GetName() == "" {
		return ref.GetDigest()
	}
	return ref.GetName() + ":" + ref.GetVersion()
}
