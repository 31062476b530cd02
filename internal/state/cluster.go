// SPDX-License-Identifier: Apache-2.0

package state

import (
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// initCluster fixes the cluster id for ever.
func (s *State) initCluster(e Env, c *pb.InitCluster) *pb.Result {
	if bad := checkName("cluster id", c.GetClusterId(), hastate.MaxNameBytes); bad != nil {
		return bad
	}
	switch s.ClusterID {
	case c.GetClusterId():
		return ok()
	case "":
	default:
		return invalid("the cluster has the id %s", s.ClusterID)
	}
	s.ClusterID = c.GetClusterId()
	s.next()
	s.change(e, Event{})
	if c.GetFeatureLevel() < feature.Level2 {
		return ok()
	}
	return s.updateSettings(func(next *pb.ClusterSettings) {
		next.FeatureLevel = max(next.GetFeatureLevel(), c.GetFeatureLevel())
		next.AuthEnforced = next.GetAuthEnforced() || c.GetEnforceRoles()
	})
}

func (s *State) member(node string) *pb.Member {
	r, _ := s.get(TableMembers, node).(*pb.Member)
	return r
}

// setMember keeps what is agreed on about a member; what one node observes of
// another is left out.
func (s *State) setMember(e Env, c *pb.SetMember) *pb.Result {
	m := c.GetMember()
	if m == nil {
		return invalid("member is missing")
	}
	_, known := pb.MemberRole_name[int32(m.GetRole())]
	if !known || m.GetRole() == pb.MemberRole_MEMBER_ROLE_UNSPECIFIED {
		return invalid("member role %d is not known", m.GetRole())
	}
	bad := firstBad(
		checkNode(m.GetNodeId()),
		checkName("address", m.GetAddress(), hastate.MaxURIBytes),
		checkText("replaces", m.GetReplaces(), hastate.MaxNameBytes),
		checkText("version", m.GetVersion(), hastate.MaxTextBytes))
	if bad != nil {
		return bad
	}
	next := &pb.Member{
		NodeId: m.GetNodeId(), Address: m.GetAddress(), Role: m.GetRole(),
		PromoteWhenCaughtUp: m.GetPromoteWhenCaughtUp(), Version: m.GetVersion(), Replaces: m.GetReplaces(),
	}
	cur := s.member(m.GetNodeId())
	if cur != nil && proto.Equal(next, cur) {
		return ok()
	}
	if n := s.Counts.Tables[TableMembers]; cur == nil && n >= maxMembers {
		return overLimit("members", maxMembers, uint64(n)+1)
	}
	s.put(TableMembers, next.GetNodeId(), next)
	s.next()
	s.change(e, Event{Member: next})
	return ok()
}

func (s *State) deleteMember(e Env, c *pb.DeleteMember) *pb.Result {
	if bad := checkNode(c.GetNodeId()); bad != nil {
		return bad
	}
	cur := s.member(c.GetNodeId())
	if cur == nil {
		return notFound("member %q", c.GetNodeId())
	}
	s.del(TableMembers, c.GetNodeId())
	s.next()
	s.change(e, Event{Member: cur, Removed: true})
	return ok()
}
