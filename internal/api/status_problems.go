// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// problems is what is wrong: first with the nodes and their links, then with the leader, and then
// with the groups.
func (s *Services) problems(st *pb.StatusResponse, there surroundings) []problem.Problem {
	ofHosts, lost := lostHosts(there, st.GetInstances(), s.cfg.SilenceCause)
	out := slices.Concat(
		there.cuts.problems(), s.ownProblems(), there.problems, ofHosts,
		s.memberProblems(there, lost), s.leaderProblems(st, there),
	)
	for i, g := range st.GetGroups() {
		name := g.GetName()
		if why := st.GetFailingPrimaries()[name]; why != "" {
			out = append(out, problem.New(problem.PrimaryFailing, problem.Server(name, g.GetHolder()),
				"group %s: primary %s does not serve clients: %s", name, g.GetHolder(), why))
		}
		instances := instancesOf(name, st.GetInstances())
		onLiveHosts := slices.DeleteFunc(slices.Clone(instances), func(in *pb.Instance) bool {
			return lost[in.GetNodeId()]
		})
		r, _ := s.cfg.State.Rollout(name)
		out = slices.Concat(
			out,
			s.leaseProblems(g, instances, st.GetQuorum()),
			holdProblems(g),
			rolloutProblems(g, instances, r),
			instanceProblems(g, onLiveHosts, r),
			unreportedEjections(onLiveHosts, out),
			failoverProblems(st, g, instances, st.GetStandbys()[i]),
		)
	}
	return append(out, s.cfg.OtherProfiles()...)
}

// ownProblems is what this node has observed, for a client of any node. That there is no leader is
// not among it: all would say it.
func (s *Services) ownProblems() []problem.Problem {
	out := slices.Concat(s.cfg.Problems(), s.gateProblems())
	err := s.caughtUp()
	if leader, _ := s.leader(); leader != "" && err != nil {
		out = append(out, problem.New(problem.NodeBehind, problem.Subject{}, "%v", err))
	}
	for i := range out {
		out[i] = out[i].From(s.cfg.NodeID)
	}
	return out
}

// memberProblems names the members that do not respond, except for those of lost hosts and cut links.
func (s *Services) memberProblems(there surroundings, lost map[string]bool) []problem.Problem {
	var out []problem.Problem
	var slow []*pb.Member
	for _, m := range there.members {
		id := m.GetNodeId()
		by := there.missedBy[id]
		missed := problem.New(problem.NodeUnreachable, problem.Subject{Node: id},
			"member %s at %s does not respond to %s", id, m.GetAddress(), by)
		switch cause := s.cfg.SilenceCause(id); {
		case there.cuts.involve(id) || lost[id]:
		case by != "" && cause != "":
			out = append(out, missed.Fix("%s", cause))
		case by != "" && len(there.responses[id].GetReportedProblems()) > 0:
			out = append(out, problem.New(missed.Code, missed.Subject,
				"member %s at %s is running, but does not respond to %s in Raft", id, m.GetAddress(), by).
				Fix("fix its problems above"))
		case by != "":
			out = append(out, missed.Fix("check that it is running and reachable, or remove it").
				FixInFleet(checkOrReplaceHost))
		case slices.Contains(there.silent, id):
			slow = append(slow, m)
		}
	}
	return append(out, slowMembers(slow)...)
}

// leaderProblems says that this node knows no leader, or has not heard from it yet.
func (s *Services) leaderProblems(st *pb.StatusResponse, there surroundings) []problem.Problem {
	self := s.cfg.NodeID
	p := problem.New(problem.NoLeader, problem.Subject{}, "no leader is known to %s", self)
	switch {
	case st.GetLeaderId() != "" && st.GetLeaderKnown():
		return nil
	case st.GetLeaderId() != "":
		p = problem.New(problem.NodeBehind, problem.Subject{Node: self},
			"the state of %s may be stale: no leader has confirmed it since the node started", self)
	case len(there.missedBy) == 0 && len(s.cfg.Problems()) > 0:
		// The others are there, and this node says itself what it lacks.
	case st.GetQuorum().GetVoters() > 0 && !lacksQuorum(st.GetQuorum()):
		p.Evidence += ", although a quorum of voters is reachable"
		p = p.Fix("wait for the election, or check the nodes' logs")
	default:
		p = p.Fix("check that a quorum of the nodes is up and reachable")
	}
	return []problem.Problem{p}
}

// groupProblem returns a problem of a whole group. Its evidence follows the group's name.
func groupProblem(code problem.Code, g *pb.Group, format string, args ...any) problem.Problem {
	evidence := fmt.Sprintf(format, args...)
	return problem.New(code, problem.Subject{Group: g.GetName()}, "group %s%s", g.GetName(), evidence)
}

// leaseProblems says that a group has no primary, or is about to lose it.
func (s *Services) leaseProblems(g *pb.Group, instances []*pb.Instance, q *pb.Quorum) []problem.Problem {
	name := g.GetName()
	vacant := g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT
	p := groupProblem(problem.NoPrimary, g, ": the lease of %s has expired according to %s",
		g.GetHolder(), s.cfg.NodeID)
	switch {
	case len(instances) == 0 && (vacant || s.RunOut(g)):
		deletion := fmt.Sprintf("use 'hactl group delete %s'", name)
		if s.cfg.State.SessionUsage(name).GetSessions() > 0 {
			deletion = fmt.Sprintf("delete it and its sessions with 'hactl group delete %s --sessions'", name)
		}
		p = groupProblem(problem.GroupEmpty, g, " has no primary, since no node has an instance in it").
			Fix("start hanode with '--group %s', or %s", name, deletion).
			FixInFleet("add it to models in fleet.yaml and run 'hactl apply', or %s", deletion)
	case vacant:
		p = groupProblem(problem.NoPrimary, g, " has no primary")
	case s.RunOut(g) && lacksQuorum(q):
		p = p.Fix("check that a quorum of the nodes is up, and query another node")
	case s.RunOut(g):
		p.Evidence += ", and no instance has taken over"
	case g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && freshFor(g, s.sinceRenewal(g)) == 0:
		p = groupProblem(problem.LeaseLate, g, ": its lease has not been renewed in time")
	default:
		return nil
	}
	return []problem.Problem{p}
}

// holdProblems says that a group's automatic failover is delayed or off.
func holdProblems(g *pb.Group) (out []problem.Problem) {
	if g.GetHeld() {
		out = append(out, groupProblem(problem.GroupHeld, g, " is held after %d failovers", g.GetFailoversSinceCalm()).
			Fix("find the cause, then use 'hactl group resume %s'", g.GetName()))
	}
	if g.GetPaused() {
		why := cmp.Or(g.GetPauseReason(), "no reason given")
		out = append(out, groupProblem(problem.GroupPaused, g, " is paused: %s", why).
			Fix("resume it with 'hactl group resume %s'", g.GetName()))
	}
	return out
}

// rolloutProblems says that a group's rollout has failed or is paused. r may be nil.
func rolloutProblems(g *pb.Group, instances []*pb.Instance, r *pb.Rollout) (out []problem.Problem) {
	target := nameOf(r.GetTarget())
	lacksModel := func(in *pb.Instance) bool { return in.GetModel().GetDigest() != g.GetDesiredModel().GetDigest() }
	switch {
	case r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK:
		out = append(out, groupProblem(problem.RolloutFailed, g,
			": its rollout to %s is being rolled back: %s", target, r.GetReason()))
	case r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_FAILED && slices.ContainsFunc(instances, lacksModel):
		out = append(out, groupProblem(problem.RolloutFailed, g,
			": its rollout to %s could not be rolled back on every instance: %s", target, r.GetReason()))
	}
	if r.GetPaused() {
		why := cmp.Or(r.GetPauseReason(), "no reason given")
		out = append(out, groupProblem(problem.RolloutPaused, g, ": its rollout to %s is paused: %s", target, why).
			Fix("resume it with 'hactl rollout resume %s'", g.GetName()))
	}
	return out
}

// instanceProblems is what the instances of a group lack. During a rollout, each of its
// two models will do. r may be nil.
func instanceProblems(g *pb.Group, instances []*pb.Instance, r *pb.Rollout) (out []problem.Problem) {
	desired := g.GetDesiredModel()
	moving := rollout.Fit(g, r)
	for _, in := range instances {
		holds := in.GetNodeId() == g.GetHolder()
		ready := in.GetState() == pb.InstanceState_INSTANCE_STATE_READY
		if !ready && (holds || adapter.Suspended(in) == "") {
			out = append(out, notReady(in, r))
		}

		isLoaded := func(m *pb.ModelRef) bool { return m.GetDigest() == in.GetModel().GetDigest() }
		if holds && desired.GetDigest() != "" && !isLoaded(desired) && !slices.ContainsFunc(moving, isLoaded) {
			out = append(out, problem.New(problem.ServerWrongModel, problem.Server(g.GetName(), in.GetNodeId()),
				"group %s: its primary %s does not have the desired model %s",
				g.GetName(), in.GetNodeId(), nameOf(desired)).
				Fix("switch over to an instance that has it, or load it there"))
		}
	}
	return out
}

// notReady returns the problem of an instance that is not ready. r may be nil.
func notReady(in *pb.Instance, r *pb.Rollout) problem.Problem {
	state := strings.ToLower(strings.TrimPrefix(in.GetState().String(), "INSTANCE_STATE_"))
	if why := in.GetReason(); why != "" {
		state += ", " + why
	}
	p := problem.New(problem.OfServer(condition.Of(in)), problem.Server(in.GetGroup(), in.GetNodeId()),
		"group %s: the instance of %s is not ready (%s)", in.GetGroup(), in.GetNodeId(), state)

	step := rollout.Instance(r, in.GetNodeId())
	if rollout.Active(r) && step.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING {
		return p.Fix("a rollout is updating it to %s, see hactl rollout status %s",
			nameOf(step.GetDesired()), in.GetGroup())
	}
	return p.Fix("check its model server and node")
}

// unreportedEjections names the ejected servers that are not among the known problems.
func unreportedEjections(instances []*pb.Instance, known []problem.Problem) (out []problem.Problem) {
	for _, in := range instances {
		code := condition.Of(in)
		if in.GetState() != pb.InstanceState_INSTANCE_STATE_READY || !code.Ejects() {
			continue
		}
		p := problem.New(problem.OfServer(code), problem.Server(in.GetGroup(), in.GetNodeId()),
			"the model server of group %s on %s is ejected (%s)", in.GetGroup(), in.GetNodeId(), in.GetReason())
		isSame := func(other problem.Problem) bool { return other.Code == p.Code && other.Subject == p.Subject }
		if !slices.ContainsFunc(known, isSame) {
			out = append(out, p.Fix("check its log"))
		}
	}
	return out
}
