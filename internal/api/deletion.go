// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// instancePatience is how long a node may take to say whether it has an instance.
const instancePatience = 2 * time.Second

// DeleteGroup looks first, so that it says what is in the way and deletes no session for nothing.
// What has changed by the time the command is applied, the state machine sees.
func (x *groupServer) DeleteGroup(ctx context.Context, req *pb.DeleteGroupRequest) (*pb.DeleteGroupResponse, error) {
	if req.GetGroup() == "" {
		return nil, invalid("group is missing: name the group to delete, even the default group")
	}
	if req.GetGroup() == auth.FleetGroup {
		return nil, invalid("group " + auth.FleetGroup + " records the removed keys and the purges, " +
			"which would be undone without it: delete single sessions of it instead")
	}
	if err := checkRequestID(req.GetRequest()); err != nil {
		return nil, err
	}
	here := func(ctx context.Context) (*pb.DeleteGroupResponse, error) { return x.deleteGroup(ctx, req) }
	if x.s.cfg.Promises == nil || x.s.votes(x.s.cfg.NodeID) {
		return here(ctx)
	}
	// A replica does not see failsafe renewals.
	return atLeader(ctx, x.s, here, func(ctx context.Context, conn *grpc.ClientConn) (*pb.DeleteGroupResponse, error) {
		return pb.NewGroupServiceClient(conn).DeleteGroup(ctx, req)
	})
}

func (x *groupServer) deleteGroup(ctx context.Context, req *pb.DeleteGroupRequest) (*pb.DeleteGroupResponse, error) {
	g, _, err := x.s.group(ctx, req.GetGroup(), pb.ReadLevel_READ_LEVEL_UNSPECIFIED)
	if errors.Is(err, hastate.ErrNotFound) && x.s.cfg.State.SessionUsage(req.GetGroup()).GetSessions() > 0 {
		return x.deleteBareGroup(ctx, req)
	}
	if err != nil {
		return nil, err
	}
	left, err := x.s.leftInstances(ctx, g.GetName(), x.s.cfg.Membership.Members())
	if err := first(err, x.s.unused(g), x.s.withoutSessions(g.GetName(), req.GetSessions())); err != nil {
		return nil, err
	}
	for _, i := range left {
		_, err := x.s.propose(
			ctx,
			&pb.Command{
				Op: &pb.Command_RemoveInstance{
					RemoveInstance: &pb.RemoveInstance{Group: i.GetGroup(), NodeId: i.GetNodeId()},
				},
			},
			g.GetName(),
			0,
		)
		if err != nil && !errors.Is(err, hastate.ErrNotFound) {
			return nil, fmt.Errorf("forget the former instance of %s: %w", i.GetNodeId(), err)
		}
	}
	if req.GetSessions() {
		if err := x.s.deleteSessions(ctx, g.GetName()); err != nil {
			return nil, err
		}
	}
	_, err = x.s.proposeAndWait(
		ctx,
		&pb.Command{Request: req.GetRequest(), Op: &pb.Command_DeleteGroup{DeleteGroup: &pb.DeleteGroup{
			Group: g.GetName(), IfEpoch: g.GetEpoch(), IfLastRenew: g.GetLastRenew(),
		}}},
		g.GetName(),
	)
	if err != nil {
		return nil, err
	}
	return &pb.DeleteGroupResponse{}, nil
}

// deleteBareGroup deletes a group that has no record, only sessions.
func (x *groupServer) deleteBareGroup(
	ctx context.Context,
	req *pb.DeleteGroupRequest,
) (*pb.DeleteGroupResponse, error) {
	if err := x.s.withoutSessions(req.GetGroup(), req.GetSessions()); err != nil {
		return nil, err
	}
	if !req.GetSessions() { // they have gone meanwhile
		return nil, noGroup(req.GetGroup())
	}
	if err := x.s.deleteSessions(ctx, req.GetGroup()); err != nil {
		return nil, err
	}
	return &pb.DeleteGroupResponse{}, nil
}

// leftInstances are the records of instances that are no more: their nodes are no members, or say
// that they have none in the group. Any other keeps the group from being deleted, which it would
// only make anew.
func (s *Services) leftInstances(ctx context.Context, group string, members []*pb.Member) ([]*pb.Instance, error) {
	all := s.cfg.State.Instances(group)
	for _, i := range all {
		node := i.GetNodeId()
		if !slices.ContainsFunc(members, func(m *pb.Member) bool { return m.GetNodeId() == node }) {
			continue
		}
		switch there, err := s.hasInstance(ctx, node, group); {
		case err != nil:
			return nil, fmt.Errorf("%w: group %q has an instance at %s, which has not confirmed that the instance is "+
				"gone: start that node, or remove it with 'hactl member remove %s'",
				hastate.ErrPrecondition, group, node, node)
		case there:
			return nil, fmt.Errorf("%w: group %q has an instance at %s: start hanode there with another --group first",
				hastate.ErrPrecondition, group, node)
		}
	}
	return all, nil
}

// hasInstance asks a node.
func (s *Services) hasInstance(ctx context.Context, node, group string) (bool, error) {
	if node == s.cfg.NodeID {
		_, there := s.cfg.Holders.For(group)
		return there, nil
	}
	conn, err := s.cfg.Peers.Conn(raft.ServerID(node))
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, instancePatience)
	defer cancel()
	resp, err := peerpb.NewPeerServiceClient(conn).Canvass(ctx, &peerpb.CanvassRequest{Group: group})
	return resp.GetPresent(), err
}

// unused refuses a group that a rollout is about, or of which somebody may be the primary. The
// caller has confirmed g with a linearizable read.
func (s *Services) unused(g *pb.Group) error {
	if r, _ := s.cfg.State.Rollout(g.GetName()); rollout.Active(r) {
		return fmt.Errorf("%w: a rollout of group %q is in progress: abort it with 'hactl rollout abort %s'",
			hastate.ErrPrecondition, g.GetName(), g.GetName())
	}
	if wait := s.LeaseLeft(g); wait > 0 {
		return fmt.Errorf("%w: %s may still be the primary of group %q for %v: retry after that",
			hastate.ErrPrecondition, g.GetHolder(), g.GetName(), (wait + time.Millisecond).Truncate(time.Millisecond))
	}
	return nil
}

// withoutSessions refuses a group that has sessions, unless they are to be deleted.
func (s *Services) withoutSessions(group string, deleteThem bool) error {
	if deleteThem {
		return nil
	}
	page, err := s.cfg.State.Sessions(SessionQuery{Group: group, Limit: 1, KeysOnly: true})
	if err != nil || len(page.Sessions) == 0 {
		return err
	}
	return fmt.Errorf("%w: group %q has sessions, such as %q: use --sessions to delete them too",
		hastate.ErrPrecondition, group, page.Sessions[0].GetId())
}

// deleteSessions goes through the sessions of a group once. Those that are written meanwhile may
// stay.
func (s *Services) deleteSessions(ctx context.Context, group string) error {
	q := SessionQuery{Group: group}
	for {
		_, next, err := s.deleteBatch(ctx, q, 0)
		if err != nil || next == "" {
			return err
		}
		q.After = next
	}
}
