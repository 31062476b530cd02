// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (x *modelServer) RetireModel(ctx context.Context, req *pb.RetireModelRequest) (*pb.RetireModelResponse, error) {
	ref := &pb.ModelRef{Name: req.GetName(), Version: req.GetVersion()}
	if err := first(checkRequestID(req.GetRequest()), checkModelRef(ref)); err != nil {
		return nil, err
	}
	if err := x.s.cfg.Reader.Read(ctx); err != nil {
		return nil, err
	}
	if _, err := x.stored(ref); err != nil {
		return nil, err
	}
	if used := x.users(ref); len(used) > 0 {
		return nil, fmt.Errorf("%w: version %q of model %q is used by %s: switch them to another version first",
			hastate.ErrPrecondition, ref.GetVersion(), ref.GetName(), strings.Join(used, ", "))
	}
	_, err := x.s.propose(
		ctx,
		&pb.Command{Request: req.GetRequest(), Op: &pb.Command_RetireModel{RetireModel: &pb.RetireModel{
			Name: req.GetName(), Version: req.GetVersion(),
		}}},
		"",
		0,
	)
	if err != nil {
		return nil, err
	}
	return &pb.RetireModelResponse{}, nil
}

// users are what refers to a version, for people; at most a few of them.
func (x *modelServer) users(ref *pb.ModelRef) []string {
	const enough = 5
	var used []string
	is := func(m *pb.ModelRef) bool { return m.GetName() == ref.GetName() && m.GetVersion() == ref.GetVersion() }
	_, aliases := x.s.cfg.State.Models(ref.GetName())
	for _, a := range aliases {
		if a.GetName() == ref.GetName() && a.GetVersion() == ref.GetVersion() {
			used = append(used, "the alias "+a.GetAlias())
		}
	}
	for _, g := range x.s.cfg.State.Groups() {
		r, _ := x.s.cfg.State.Rollout(g.GetName())
		switch {
		case is(g.GetDesiredModel()):
			used = append(used, "group "+g.GetName())
		case slices.ContainsFunc(rollout.Moving(r), is):
			used = append(used, "the rollout of group "+g.GetName())
		}
	}
	return used[:min(len(used), enough)]
}

func (x *modelServer) StartRollout(ctx context.Context, req *pb.StartRolloutRequest) (*pb.StartRolloutResponse, error) {
	name, err := groupName(req.GetGroup())
	err = first(err, checkRequestID(req.GetRequest()), checkModelRef(req.GetTarget()), checkTimes(req.GetPlan()))
	if err != nil {
		return nil, err
	}
	if _, _, err := x.s.group(ctx, name, pb.ReadLevel_READ_LEVEL_UNSPECIFIED); err != nil {
		return nil, err
	}
	before, _ := x.s.cfg.State.Rollout(name)
	if goesBack(before) {
		return nil, fmt.Errorf("%w: the last rollout of group %q is being rolled back: "+
			"wait for the rollback to finish, or stop it with 'hactl rollout give-up %s'",
			hastate.ErrPrecondition, name, name)
	}
	if err := x.countable(name, req.GetPlan()); err != nil {
		return nil, err
	}
	target, err := x.stored(req.GetTarget())
	if err != nil {
		return nil, err
	}
	if n := len(x.s.cfg.State.Instances(name)); n < 2 {
		return nil, fmt.Errorf("%w: group %q has %d instances: a rollout needs a standby to serve during the update",
			hastate.ErrPrecondition, name, n)
	}
	if !req.GetPlan().GetAllowSessionMove() {
		if err := x.nonePinned(ctx, name, target.GetRef()); err != nil {
			return nil, err
		}
	}
	r, err := x.changeRollout(ctx, name, &pb.Command{
		Request: req.GetRequest(),
		Op: &pb.Command_StartRollout{StartRollout: &pb.StartRollout{
			Group: name, Target: req.GetTarget(), Plan: req.GetPlan(),
		}},
	})
	if err != nil {
		return nil, err
	}
	return &pb.StartRolloutResponse{Rollout: r}, nil
}

// checkTimes refuses a step that may take longer than all of them. The state machine accepts such a
// plan, because stored logs may have one.
func checkTimes(plan *pb.RolloutPlan) error {
	step := plan.GetStepMs()
	whole := cmp.Or(plan.GetWholeMs(), hastate.DefaultRolloutMillis)
	if step > whole {
		return invalid(
			"the step timeout (%v) exceeds the rollout deadline (%v): raise --deadline or lower --step-timeout",
			time.Duration(step)*time.Millisecond,
			time.Duration(whole)*time.Millisecond,
		)
	}
	return nil
}

// countable refuses a limit of errors that could not be kept.
func (x *modelServer) countable(group string, plan *pb.RolloutPlan) error {
	if plan.GetMaxErrorPermille() == 0 {
		return nil
	}
	if plan.GetBakeMs() == 0 {
		return invalid("errors are counted during the bake time: set --bake, or omit --max-errors")
	}
	var without []string
	for _, i := range x.s.cfg.State.Instances(group) {
		if !x.s.cfg.HasGate(i.GetNodeId()) {
			without = append(without, i.GetNodeId())
		}
	}
	if len(without) == 0 {
		return nil
	}
	return fmt.Errorf("%w: errors are counted by the gates, and there is no gate at %s: "+
		"start hanode there with --gate-listen and send clients through it, or omit --max-errors",
		hastate.ErrPrecondition, strings.Join(without, ", "))
}

// nonePinned refuses to move a group to a model while sessions are pinned to another.
func (x *modelServer) nonePinned(ctx context.Context, group string, to *pb.ModelRef) error {
	pinned, err := x.pinned(ctx, group, to.GetDigest())
	if err != nil || pinned == 0 {
		return err
	}
	return fmt.Errorf("%w: %d sessions of group %q are pinned to a model other than %s, "+
		"which cannot use their cached engine state: wait for them to finish, or use --allow-session-move",
		hastate.ErrPrecondition, pinned, group, nameOf(to))
}

// pinned counts the sessions of a group that have another model's digest. It reads all of
// them, a page at a time; those that are written meanwhile may be missed.
func (x *modelServer) pinned(ctx context.Context, group, digest string) (int, error) {
	n := 0
	q := (SessionQuery{Group: group, Limit: maxPage, KeysOnly: true})
	for {
		if err := ctx.Err(); err != nil {
			return 0, fmt.Errorf("check which sessions are pinned to a model: %w", err)
		}
		page, err := x.s.cfg.State.Sessions(q)
		if err != nil {
			return 0, err
		}
		for _, s := range page.Sessions {
			if s.GetModelDigest() != "" && s.GetModelDigest() != digest {
				n++
			}
		}
		if page.Next == "" {
			return n, nil
		}
		q.After = page.Next
	}
}

// changeRollout applies a command and returns the rollout after it.
func (x *modelServer) changeRollout(ctx context.Context, group string, cmd *pb.Command) (*pb.Rollout, error) {
	if _, err := x.s.proposeAndWait(ctx, cmd, group); err != nil {
		return nil, err
	}
	r, ok := x.s.cfg.State.Rollout(group)
	if !ok { // a backup was restored since
		return nil, notFound("a rollout of group %q", group)
	}
	return r, nil
}

func (x *modelServer) SteerRollout(ctx context.Context, req *pb.SteerRolloutRequest) (*pb.SteerRolloutResponse, error) {
	name, err := groupName(req.GetGroup())
	err = first(err, checkRequestID(req.GetRequest()), checkText("reason", req.GetReason(), hastate.MaxTextBytes))
	if err != nil {
		return nil, err
	}
	steer := &pb.SteerRollout{Group: name, Order: req.GetOrder(), Reason: req.GetReason()}
	switch req.GetOrder() {
	case pb.RolloutOrder_ROLLOUT_ORDER_PAUSE:
		steer.Reason = ""
		steer.PauseReason = req.GetReason()
	case pb.RolloutOrder_ROLLOUT_ORDER_ABORT, pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK,
		pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP:
		if err := x.s.cfg.Reader.Read(ctx); err != nil {
			return nil, err
		}
		if _, ok := x.s.cfg.State.Group(name); !ok {
			return nil, noGroup(name)
		}
		r, _ := x.s.cfg.State.Rollout(name)
		if goesBack(r) && req.GetOrder() != pb.RolloutOrder_ROLLOUT_ORDER_GIVE_UP {
			return &pb.SteerRolloutResponse{Rollout: r}, nil // it is what is asked for
		}
		if err := x.wayBack(ctx, r, steer, req.GetAllowSessionMove()); err != nil {
			return nil, err
		}
	}
	r, err := x.changeRollout(ctx, name, &pb.Command{
		Request: req.GetRequest(),
		Op:      &pb.Command_SteerRollout{SteerRollout: steer},
	})
	if errors.Is(err, hastate.ErrPrecondition) &&
		steer.GetOrder() == pb.RolloutOrder_ROLLOUT_ORDER_ROLL_BACK &&
		x.s.cfg.Reader.Read(ctx) == nil {
		if r, _ := x.s.cfg.State.Rollout(name); goesBack(r) {
			return &pb.SteerRolloutResponse{Rollout: r}, nil // another was faster
		}
	}
	if err != nil {
		return nil, err
	}
	return &pb.SteerRolloutResponse{Rollout: r}, nil
}

// GetRollout is answered by the leader: the times of a rollout are counted there.
func (x *modelServer) GetRollout(ctx context.Context, req *pb.GetRolloutRequest) (*pb.GetRolloutResponse, error) {
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.GetRolloutResponse, error) {
		return x.getRollout(ctx, req)
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.GetRolloutResponse, error) {
		return pb.NewModelServiceClient(conn).GetRollout(ctx, req)
	})
}

func (x *modelServer) getRollout(ctx context.Context, req *pb.GetRolloutRequest) (*pb.GetRolloutResponse, error) {
	g, _, err := x.s.group(ctx, req.GetGroup(), pb.ReadLevel_READ_LEVEL_UNSPECIFIED)
	if err != nil {
		return nil, err
	}
	r, _ := x.s.cfg.State.Rollout(g.GetName())
	res := &pb.GetRolloutResponse{Rollout: r}
	v := rollout.View{
		Rollout: r, Group: g, Tried: rollout.Tried(r, x.s.cfg.State.History),
		InPhase: x.s.since(r.GetPhaseIndex()), InStep: x.s.since(r.GetStepIndex()), InEpoch: x.s.since(g.GetEpoch()),
	}
	records := x.s.instances(g.GetName(), x.s.cfg.Membership.Members())
	records = withoutAdviceToRegister(records, x.s.storedRevision())
	if standby, needed := spare.ForRollout(g, r, records); needed {
		v.Instances = append(v.Instances, standby)
	}
	for _, i := range records {
		order := rollout.Instance(r, i.GetNodeId())
		desired := rollout.Wanted(g, r, i.GetNodeId(), i.GetModel().GetDigest())
		if !rollout.Active(r) && order.GetDesired().GetDigest() != desired.GetDigest() {
			order = nil // how it went with another model is of no interest any more
		}
		res.Instances = append(res.Instances, &pb.InstanceModel{
			NodeId:   i.GetNodeId(),
			Desired:  desired,
			Observed: i.GetModel(),
			State:    i.GetState(),
			Primary:  i.GetNodeId() == g.GetHolder(),
			Step:     stepOf(r, order),
			Reason:   cmp.Or(refusalOf(order), i.GetReason()),
			Code:     condition.Of(i).Field(),
		})
		if spare.Rests(i) {
			continue
		}
		v.Instances = append(v.Instances, election.Candidate{
			NodeID:      i.GetNodeId(),
			State:       i.GetState(),
			ModelDigest: i.GetModel().GetDigest(),
			Reason:      i.GetReason(),
			Tags:        i.GetTags(),
		})
	}
	res.BakeLeftMs = clock.Millis(rollout.BakeLeft(v))
	if d := rollout.Next(v); rollout.Active(r) && !r.GetPaused() && res.GetBakeLeftMs() == 0 && d.Step == rollout.Wait {
		res.WaitsFor = d.Reason
	}
	return res, nil
}

// refusalOf is why an instance did not get its model. The record keeps that when it is told again,
// or is to get another one.
func refusalOf(order *pb.RolloutInstance) string {
	if order.GetState() != pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_FAILED {
		return ""
	}
	return order.GetReason()
}

// stepOf is how far a rollout is with an instance, of which it may not have decided yet. One that
// has ended waits for none any more.
func stepOf(r *pb.Rollout, order *pb.RolloutInstance) pb.RolloutInstanceState {
	switch active := rollout.Active(r); {
	case order == nil && active:
		return pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_WAITING
	case order.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING && !active:
		return pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_UNSPECIFIED
	}
	return order.GetState()
}
