// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type groupServer struct {
	pb.UnimplementedGroupServiceServer
	s *Services
}

// group reads a group's record at a level; local is as that of read.
func (s *Services) group(
	ctx context.Context,
	name string,
	level pb.ReadLevel,
) (g *pb.Group, local *freshness, err error) {
	if name, err = groupName(name); err != nil {
		return nil, nil, err
	}
	if local, err = s.read(ctx, level); err != nil {
		return nil, nil, err
	}
	g, ok := s.cfg.State.Group(name)
	if !ok {
		return nil, local, noGroup(name)
	}
	return g, local, nil
}

func noGroup(name string) error {
	return notFound(
		"group %q does not exist: it is created when an instance registers in it, or with 'hactl group set %s'",
		name, name,
	)
}

func (x *groupServer) GetPrimary(ctx context.Context, req *pb.GetPrimaryRequest) (*pb.GetPrimaryResponse, error) {
	g, local, err := x.s.group(ctx, req.GetGroup(), req.GetLevel())
	if err != nil {
		return nil, err
	}
	primary := x.s.primaryOf(g)
	return &pb.GetPrimaryResponse{
		Primary:   primary,
		Staleness: x.s.staleness(local),
		Gates:     x.s.gateURLs(ctx, primary.GetNodeId()),
	}, nil
}

func (x *groupServer) GetGroup(ctx context.Context, req *pb.GetGroupRequest) (*pb.GetGroupResponse, error) {
	g, _, err := x.s.group(ctx, req.GetGroup(), req.GetLevel())
	if err != nil {
		return nil, err
	}
	res := &pb.GetGroupResponse{Group: g, Primary: x.s.primaryOf(g)}
	members, drains := x.s.aroundAt(ctx, req.GetLevel())
	res.Instances = x.s.instances(g.GetName(), members)
	i := slices.IndexFunc(drains, func(d *pb.Drain) bool {
		return d.GetGroup() == g.GetName() && d.GetNodeId() == g.GetHolder()
	})
	if i >= 0 {
		res.Drain = drains[i]
	}
	return res, nil
}

func (x *groupServer) ListGroups(ctx context.Context, req *pb.ListGroupsRequest) (*pb.ListGroupsResponse, error) {
	if _, err := x.s.read(ctx, req.GetLevel()); err != nil {
		return nil, err
	}
	members, drains := x.s.aroundAt(ctx, req.GetLevel())
	groups := x.s.cfg.State.Groups()
	return &pb.ListGroupsResponse{
		Groups: groups, Instances: x.s.instances("", members), Primaries: x.s.primariesOf(groups), Drains: drains,
		SessionUsage: x.s.sessionUsage(groups),
	}, nil
}

// sessionUsage has an entry for each of the groups, and for each name that has only sessions.
func (s *Services) sessionUsage(groups []*pb.Group) (usage []*pb.SessionUsage) {
	names := s.cfg.State.SessionGroups()
	for _, g := range groups {
		names = append(names, g.GetName())
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		usage = append(usage, s.cfg.State.SessionUsage(name))
	}
	return usage
}

func (x *groupServer) Configure(ctx context.Context, req *pb.ConfigureRequest) (*pb.ConfigureResponse, error) {
	name, err := groupName(req.GetGroup())
	err = first(
		err,
		checkRequestID(req.GetRequest()),
		x.checkLease(name, req.GetPolicy()),
		checkPolicy(req.GetPolicy()),
	)
	if err != nil {
		return nil, err
	}
	if ref := req.GetDesiredModel(); ref != nil {
		if req.GetClearDesiredModel() {
			return nil, invalid("desired_model and clear_desired_model are mutually exclusive")
		}
		if err := checkModelRef(ref); err != nil {
			return nil, err
		}
		if ref.GetDigest() != "" {
			if err := state.CheckDigest(ref.GetDigest()); err != nil {
				return nil, err
			}
		}
	}
	if err := x.oneByOne(ctx, name, req.GetDesiredModel()); err != nil {
		return nil, err
	}
	if !req.GetForce() {
		if err := first(
			x.shown(name, req.GetDesiredModel()),
			x.leavesEligible(name, req.GetDesiredModel()),
		); err != nil {
			return nil, err
		}
	}
	_, err = x.s.proposeAndWait(
		ctx,
		&pb.Command{Request: req.GetRequest(), Op: &pb.Command_ConfigureGroup{ConfigureGroup: &pb.ConfigureGroup{
			Group:             name,
			Policy:            req.GetPolicy(),
			DesiredModel:      req.GetDesiredModel(),
			ClearDesiredModel: req.GetClearDesiredModel(),
		}}},
		name,
	)
	if err != nil {
		return nil, err
	}
	g, ok := x.s.cfg.State.Group(name)
	if !ok {
		return nil, noGroup(name)
	}
	return &pb.ConfigureResponse{Group: g}, nil
}

// checkLease refuses a lease that the election of a leader would outlast, and a healthy primary
// would be lost each time. One that the group has already, for example from another
// profile, is no reason to refuse what else changes.
func (x *groupServer) checkLease(group string, p *pb.GroupPolicy) error {
	shortest := x.s.cfg.Profile.Lease
	longest := millis(hastate.MaxTTLMillis)
	ttl := millis(uint64(p.GetTtlMs()))
	g, _ := x.s.cfg.State.Group(group)
	if ttl == 0 || p.GetTtlMs() == g.GetPolicy().GetTtlMs() || shortest <= ttl && ttl <= longest {
		return nil
	}
	return invalid("policy: lease of %v: with profile %s it must be %v to %v, or 0 for %v: "+
		"a shorter lease would expire during every leader election",
		ttl, x.s.cfg.Profile.Name, shortest, longest, shortest)
}

// oneByOne refuses to let a group that serves one model want another: all its standbys would load
// that at once, and if it is wrong there is none. A rollout does it one by one, and has a way back.
func (x *groupServer) oneByOne(ctx context.Context, group string, want *pb.ModelRef) error {
	if want == nil {
		return nil
	}
	if err := x.s.cfg.Reader.Read(ctx); err != nil {
		return err
	}
	g, _ := x.s.cfg.State.Group(group)
	has := servedModel(g, x.s.cfg.State.Instances(group))
	if has == nil || same(has, want) || same(g.GetDesiredModel(), want) {
		return nil
	}
	return fmt.Errorf("%w: group %q serves %s, and all its standbys would load %s at once, "+
		"so a bad model would leave no standby: "+
		"use 'hactl rollout start %s %s', which updates them one at a time and rolls back on failure",
		hastate.ErrPrecondition, group, nameOf(has), nameOf(want), group, nameOf(want))
}

// shown refuses a model that no instance could prove to have: nobody could take over then.
func (x *groupServer) shown(group string, want *pb.ModelRef) error {
	silent := ""
	for _, i := range x.s.cfg.State.Instances(group) {
		has := i.GetModel()
		_, registered := x.s.cfg.State.Model(has.GetName(), has.GetVersion())
		if has.GetDigest() != "" || registered { // the node beside it has not looked yet if it was registered just now
			return nil
		}
		if i.GetState() == pb.InstanceState_INSTANCE_STATE_READY && condition.Of(i) != condition.OnDemand {
			silent = i.GetNodeId()
		}
	}
	if want == nil || silent == "" {
		return nil
	}
	return fmt.Errorf("%w: the model servers of group %q (such as the one at %s) do not report their model, "+
		"so none could take over with %s as the desired model: "+
		"declare the model of each ('hanode run --instance-version %s') and restart the nodes one at a time",
		hastate.ErrPrecondition, group, silent, nameOf(want), nameOf(want))
}

// servedModel is what a group with standbys has now: what its primary shows, or else what the group
// wants. nil: there is nothing to lose.
func servedModel(g *pb.Group, instances []*pb.Instance) *pb.ModelRef {
	if g.GetHolder() == "" || len(instances) < 2 {
		return nil
	}
	for _, i := range instances {
		if i.GetNodeId() == g.GetHolder() && i.GetModel().GetDigest() != "" {
			return i.GetModel()
		}
	}
	return g.GetDesiredModel()
}

// same reports whether two references are to one model. A digest may be left out of b.
func same(a, b *pb.ModelRef) bool {
	if b.GetDigest() == "" {
		return a.GetName() == b.GetName() && a.GetVersion() == b.GetVersion()
	}
	return a.GetDigest() == b.GetDigest()
}

// nameOf is a model for people.
func nameOf(m *pb.ModelRef) string {
	if m.GetName() == "" || m.GetVersion() == "" {
		return cmp.Or(m.GetDigest(), m.GetName())
	}
	return m.GetName() + ":" + m.GetVersion()
}

func (x *groupServer) Pause(ctx context.Context, req *pb.PauseRequest) (*pb.PauseResponse, error) {
	name, err := groupName(req.GetGroup())
	if err = first(err, checkText("reason", req.GetReason(), hastate.MaxTextBytes)); err != nil {
		return nil, err
	}
	_, err = x.s.propose(
		ctx,
		&pb.Command{Op: &pb.Command_PauseGroup{PauseGroup: &pb.PauseGroup{Group: name, Reason: req.GetReason()}}},
		name,
		0,
	)
	if err != nil {
		return nil, err
	}
	return &pb.PauseResponse{}, nil
}

func (x *groupServer) Resume(ctx context.Context, req *pb.ResumeRequest) (*pb.ResumeResponse, error) {
	name, err := groupName(req.GetGroup())
	if err != nil {
		return nil, err
	}
	_, err = x.s.propose(
		ctx,
		&pb.Command{Op: &pb.Command_ResumeGroup{ResumeGroup: &pb.ResumeGroup{Group: name}}},
		name,
		0,
	)
	if err != nil {
		return nil, err
	}
	return &pb.ResumeResponse{}, nil
}

func (x *groupServer) History(ctx context.Context, req *pb.HistoryRequest) (*pb.HistoryResponse, error) {
	limit := int(req.GetLimit())
	switch {
	case limit == 0:
		limit = defaultHistory
	case limit > hastate.MaxHistory:
		return nil, &hastate.LimitError{
			Limit:   "transitions asked for",
			Maximum: hastate.MaxHistory,
			Actual:  uint64(limit),
		}
	}
	g, _, err := x.s.group(ctx, req.GetGroup(), req.GetLevel())
	if err != nil {
		return nil, err
	}
	var others []*pb.Member
	if req.GetLevel() != pb.ReadLevel_READ_LEVEL_LOCAL || req.GetAskOthers() {
		others = x.s.worthAsking(x.s.cfg.Membership.Members())
	}
	history := x.s.cfg.State.History(g.GetName(), limit)
	ended, rest := x.s.cfg.Outages(g, history, req.GetLevel())
	ctx, cancel := context.WithTimeout(ctx, patienceFor(others))
	defer cancel()
	known, _, _ := x.s.drains(ctx, others, &peerpb.DrainsRequest{
		EventsOfGroup: g.GetName(),
		WithOutput:    getsOutput(ctx, req),
	})
	return &pb.HistoryResponse{
		Transitions: history, Outages: ended, OtherOutages: rest[:min(len(rest), limit)],
		Cancelled: cancelled(g.GetName(), known), SpareMoves: spareMoves(g.GetName(), known, limit),
		ServerEvents: newestServerEvents(known, limit),
	}, nil
}
