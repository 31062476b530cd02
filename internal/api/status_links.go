// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// contactMarginMillis is how much later a third node must have heard from a member to prove that
// the member outlived its link. Followers exchange a message about once a second.
const contactMarginMillis = 2000

// cutLinks are pairs of running nodes that cannot reach each other. Each pair is sorted.
type cutLinks [][2]string

func link(a, b string) [2]string { return [2]string{min(a, b), max(a, b)} }

// linkView is what a node tells findCutLinks of the members. A replica of a large cluster leaves
// out the replicas that it does not miss: it has its news of them from the voters, and a status
// would otherwise read every member from every member.
func linkView(node string, members []*pb.Member) []*pb.Member {
	if len(members) <= fewMembers || isVoter(members, node) {
		return members
	}
	return slices.DeleteFunc(slices.Clone(members), func(m *pb.Member) bool {
		return m.GetReachable() && m.GetRole() != pb.MemberRole_MEMBER_ROLE_VOTER
	})
}

// findCutLinks compares this node's view of the members with the views in responses.
func (s *Services) findCutLinks(responses map[string]*peerpb.DrainsResponse) (cuts cutLinks) {
	views := map[string][]*pb.Member{s.cfg.NodeID: s.cfg.Membership.Members()}
	for id, resp := range responses {
		views[id] = resp.GetMembers()
	}
	for id, view := range views {
		for _, m := range view {
			if !m.GetReachable() && isCutOff(views, id, m) && s.cfg.SilenceCause(m.GetNodeId()) == "" {
				cuts = append(cuts, link(id, m.GetNodeId()))
			}
		}
	}
	slices.SortFunc(cuts, func(a, b [2]string) int { return slices.Compare(a[:], b[:]) })
	return slices.Compact(cuts)
}

// isCutOff reports whether a member that a node misses is running nonetheless.
func isCutOff(views map[string][]*pb.Member, node string, missed *pb.Member) bool {
	if own := views[missed.GetNodeId()]; len(own) > 0 {
		return slices.ContainsFunc(own, func(m *pb.Member) bool {
			return m.GetNodeId() == node && !m.GetReachable() && m.GetLastContactMs() > contactMarginMillis
		})
	}
	for _, view := range views {
		if slices.ContainsFunc(view, func(m *pb.Member) bool {
			return m.GetNodeId() == missed.GetNodeId() &&
				m.GetReachable() &&
				m.GetLastContactMs()+contactMarginMillis < missed.GetLastContactMs()
		}) {
			return true
		}
	}
	return false
}

func (cuts cutLinks) involve(node string) bool {
	return slices.ContainsFunc(cuts, func(l [2]string) bool { return l[0] == node || l[1] == node })
}

// running marks the members as reachable that are behind a cut link, or that respond outside of
// Raft, as with a stalled disk. Their instances are then not called down.
func (there surroundings) running() []*pb.Member {
	members := slices.Clone(there.members)
	for i, m := range members {
		if there.cuts.involve(m.GetNodeId()) || there.responses[m.GetNodeId()] != nil {
			members[i] = proto.CloneOf(m)
			members[i].Reachable = true
		}
	}
	return members
}

// exclude makes the instances ineligible that the leader could not nominate.
func (cuts cutLinks) exclude(asked canvasses, instances []*pb.Instance, leader string, applied uint64) {
	for _, in := range instances {
		if id := in.GetNodeId(); slices.Contains(cuts, link(id, leader)) {
			if asked[id] == nil {
				asked[id] = map[string]*peerpb.CanvassResponse{}
			}
			asked[id][in.GetGroup()] = &peerpb.CanvassResponse{
				State:           in.GetState(),
				Code:            condition.Of(in).Field(),
				Reason:          in.GetReason(),
				ModelDigest:     in.GetModel().GetDigest(),
				AppliedIndex:    applied,
				Unwilling:       true,
				UnwillingReason: "the leader cannot reach its node",
			}
		}
	}
}

func (cuts cutLinks) problems() (problems []problem.Problem) {
	for _, l := range cuts {
		problems = append(problems, problem.New(problem.LinkCut, problem.Subject{Node: l[0], Item: l[1]},
			"the link between %s and %s is cut, although both nodes are running", l[0], l[1]).
			Fix("check the network and the firewall"))
	}
	return problems
}
