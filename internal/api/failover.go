// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"slices"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// canvasses are responses to a canvass, by node ID and then by group.
type canvasses map[string]map[string]*peerpb.CanvassResponse

// ownCandidates canvasses the local instances, by group. It does not contact the model servers.
func (s *Services) ownCandidates(ctx context.Context) map[string]*peerpb.CanvassResponse {
	own := map[string]*peerpb.CanvassResponse{}
	for _, g := range s.cfg.State.Groups() {
		if h, ok := s.cfg.Holders.For(g.GetName()); ok {
			if r, err := h.Canvass(ctx, &peerpb.CanvassRequest{Group: g.GetName()}); err == nil && r.GetPresent() {
				if why := s.cfg.Ineligible(g.GetName()); why != "" && !r.GetUnwilling() {
					r.Unwilling = true
					r.UnwillingReason = why
				}
				own[g.GetName()] = r
			}
		}
	}
	return own
}

// standbys applies the election's rule to the instances of a group other than its primary. newest
// must have been read before the canvass, or nodes would appear to lag.
func (s *Services) standbys(g *pb.Group, instances []*pb.Instance, asked canvasses, newest uint64) *pb.Standbys {
	var candidates []election.Candidate
	for _, in := range instances {
		id := in.GetNodeId()
		switch r, ok := asked[id][g.GetName()]; {
		case id == g.GetHolder():
		case spare.Rests(in), spare.Is(in) && r.GetState() == pb.InstanceState_INSTANCE_STATE_WARM:
			candidates = append(candidates, restingSpare(in, newest))
		case ok && condition.Of(in) != condition.NodeSilent:
			candidates = append(candidates, eligibility.Candidate(id, r))
		default:
			candidates = append(candidates, eligibility.FromRecord(in, newest))
		}
	}
	r, _ := s.cfg.State.Rollout(g.GetName())
	ranked, refusals := election.Rank(
		s.cfg.Membership.OffSite().In(g, instances).Mark(candidates),
		eligibility.Preference(g, r, newest),
	)
	out := &pb.Standbys{Group: g.GetName(), Eligible: uint32(len(ranked))} //nolint:gosec // at most one per member
	for _, in := range instances {
		mode := cmp.Or(asked[in.GetNodeId()][g.GetName()].GetStandbyMode(), string(adapter.Suspended(in)))
		if mode != "" {
			if out.Modes == nil {
				out.Modes = map[string]string{}
			}
			out.Modes[in.GetNodeId()] = mode
		}
	}
	for _, c := range ranked {
		out.EligibleNodes = append(out.EligibleNodes, c.NodeID)
	}
	slices.Sort(out.GetEligibleNodes())
	for _, refusal := range refusals {
		out.Ineligible = append(out.Ineligible, &pb.IneligibleStandby{
			NodeId:  refusal.NodeID,
			Reason:  refusal.Reason,
			OffSite: refusal.Reason == election.OffSiteReason,
		})
	}
	return out
}

// lacksQuorum reports whether so many voters are unreachable that no leader can be elected.
func lacksQuorum(q *pb.Quorum) bool { return q.GetVoters() > 0 && q.GetReachable() <= q.GetVoters()/2 }

// failoverProblems is what would keep a group from failing over.
func failoverProblems(
	st *pb.StatusResponse,
	g *pb.Group,
	instances []*pb.Instance,
	standbys *pb.Standbys,
) (out []problem.Problem) {
	leaderless := st.GetLeaderId() == "" && len(standbys.GetIneligible()) > 0
	if leaderless {
		out = append(out, groupProblem(problem.NoStandby, g, ": no standby can take over while %s", noLeaderReason))
	}
	for _, no := range standbys.GetIneligible() {
		// An instance that is not ready has its own line, and one that is off-site is meant to
		// wait.
		isUp := slices.ContainsFunc(instances, func(in *pb.Instance) bool {
			return in.GetNodeId() == no.GetNodeId() &&
				(in.GetState() == pb.InstanceState_INSTANCE_STATE_READY || adapter.Suspended(in) != "")
		})
		if !leaderless && !no.GetOffSite() && isUp {
			out = append(out, problem.New(problem.StandbyIneligible, problem.Server(g.GetName(), no.GetNodeId()),
				"group %s: standby %s cannot take over: %s", g.GetName(), no.GetNodeId(), no.GetReason()))
		}
	}
	switch voters := st.GetQuorum().GetVoters(); {
	case g.GetHolder() == "" || len(instances) == 0:
	case standbys.GetEligible() == 0 && spareStandsIn(g, instances): // the lost server has its own line
	case standbys.GetEligible() == 0 && !leaderless:
		out = append(out, groupProblem(problem.NoStandby, g, ": no standby could take over").
			Fix("bring up another instance that is ready, has the desired model and may fail over"))
	case voters < 3 && isVoter(st.GetMembers(), g.GetHolder()):
		out = append(out, groupProblem(problem.TooFewVoters, g, ": cannot fail over if node %s is lost: "+
			"keeping quorum requires at least 3 voters and the cluster has %d", g.GetHolder(), voters).
			Fix("add nodes, or use 'hactl member promote'"))
	}
	return out
}

// gateProblems names the groups whose local instance the gates of other nodes cannot reach.
func (s *Services) gateProblems() (out []problem.Problem) {
	if s.cfg.HasGate(s.cfg.NodeID) {
		return nil
	}
	for _, g := range s.cfg.State.Groups() {
		_, local := s.cfg.Holders.For(g.GetName())
		if local &&
			slices.ContainsFunc(s.cfg.State.Instances(g.GetName()), func(in *pb.Instance) bool {
				return s.cfg.HasGate(in.GetNodeId())
			}) {
			out = append(out, problem.New(problem.GateMissing, problem.Subject{},
				"the node has no gate, so the other gates of group %s return 503 while it is the primary", g.GetName()).
				Fix("add --gate-listen"))
		}
	}
	return out
}

func isVoter(members []*pb.Member, node string) bool {
	return slices.ContainsFunc(members, func(m *pb.Member) bool {
		return m.GetNodeId() == node && m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER
	})
}
