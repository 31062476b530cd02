// SPDX-License-Identifier: Apache-2.0

package api

import (
	"slices"

	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// worthAsking removes the off-site replicas that hold no lease, so that a response at the main site
// does not wait for the link to them. An off-site node asks all members.
func (s *Services) worthAsking(members []*pb.Member) []*pb.Member {
	offSite := s.cfg.Membership.OffSite()
	if len(offSite) == 0 || offSite.Has(s.cfg.NodeID) {
		return members
	}
	groups := s.cfg.State.Groups()
	return slices.DeleteFunc(slices.Clone(members), func(m *pb.Member) bool {
		return offSite.Has(m.GetNodeId()) &&
			!slices.ContainsFunc(groups, func(g *pb.Group) bool { return g.GetHolder() == m.GetNodeId() })
	})
}

// addReplicas adds the replicas' lag and pending replacements of voters to a status, and returns
// the problems among them.
func (s *Services) addReplicas(res *pb.StatusResponse, there surroundings) []problem.Problem {
	res.Replicas = s.cfg.Membership.ReplicaLag()
	res.Warnings = append(res.Warnings, s.cfg.Membership.DeadVoterWarnings()...)
	return member.LagProblems(res.GetReplicas(), func(node string) bool { return there.missedBy[node] == "" })
}
