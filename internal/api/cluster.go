// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/internal/primary/eligibility"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/rollout"
)

type clusterServer struct {
	pb.UnimplementedClusterServiceServer
	s *Services
}

// Status is answered from what this node has, with or without a leader. Clients look for a node
// that answers with it, while others hang: so these are asked only for who wants that.
func (x *clusterServer) Status(ctx context.Context, req *pb.StatusRequest) (*pb.StatusResponse, error) {
	return x.s.status(ctx, req, true)
}

// status is Status. With checkRoutes, the nodes that are asked first test their gates' connections.
func (s *Services) status(ctx context.Context, req *pb.StatusRequest, checkRoutes bool) (*pb.StatusResponse, error) {
	if req.GetOnlyLeader() {
		res := &pb.StatusResponse{}
		s.nameLeader(res)
		return res, nil
	}
	there := s.known()
	newest, _ := s.cfg.State.Applied()
	newest = eligibility.NewestIndex(there.members, newest)
	if req.GetAskOthers() {
		there = s.around(ctx, checkRoutes) // first: it may take a while
	}
	before := s.freshness()
	applied, _ := s.cfg.State.Applied()
	res := &pb.StatusResponse{
		RaftState:    s.cfg.Raft.State().String(),
		LastLogIndex: s.cfg.Raft.LastIndex(),
		CommitIndex:  s.cfg.Raft.CommitIndex(),
		AppliedIndex: applied,
		Members:      there.members,
		Groups:       s.cfg.State.Groups(),
		Instances:    s.instances("", there.running()),
		Version:      s.cfg.Version,
		UptimeMs:     uint64(time.Since(s.started).Milliseconds()),
		Profile:      s.cfg.Profile.Name,
		Drains:       there.drains,
		Quorum:       s.quorumOf(there.members),
	}
	res.FeatureLevels = s.cfg.Membership.FeatureLevels()
	there.candidates[s.cfg.NodeID] = s.ownCandidates(ctx)
	s.nameLeader(res)
	s.addTraffic(res, there)
	refreshSpares(res.GetInstances(), there.candidates)
	there.cuts.exclude(there.candidates, res.GetInstances(), res.GetLeaderId(), newest)
	for _, g := range res.GetGroups() {
		standbys := s.standbys(g, instancesOf(g.GetName(), res.GetInstances()), there.candidates, newest)
		if res.GetLeaderId() == "" {
			standbys = withoutLeader(standbys)
		}
		res.Standbys = append(res.Standbys, standbys)
	}
	addSpares(res, there.candidates)
	res.Primaries = s.primariesOf(res.GetGroups())
	if req.GetWithHash() {
		// It walks the whole state: one at a time.
		select {
		case s.hashing <- struct{}{}:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		index, hash := s.cfg.State.Hash()
		<-s.hashing
		res.HashIndex = index
		res.StateHash = hex.EncodeToString(hash[:])
	}
	age := s.staleness(&before)
	res.LeaderContactMs = age.GetLeaderContactMs()
	res.LeaderKnown = age.GetLeaderKnown()
	res.Problems = s.problems(res, there)
	if req.GetAskOthers() {
		addUnservedRequests(res)
	}
	s.addReplicas(res, there)
	addBackupSettings(res, there.backups)
	res.Warnings = slices.Concat(
		res.Warnings,
		singleHostWarnings(res),
		sharedVoteWarnings(res.GetMembers()),
		there.warnings,
	)
	res.ResumeSupport = there.resume
	if req.GetAskOthers() {
		s.addRevision(res, there)
		s.addHistory(res, there) // last, when the problems are final
	}
	return res, nil
}

func (s *Services) nameLeader(res *pb.StatusResponse) {
	if id, _ := s.leader(); id != "" {
		res.LeaderAddress = s.cfg.Address(id)
		res.LeaderId = string(id)
	}
}

// problems is what is wrong, one line each. Causes come before their effects: nodes and links,
// then the leader, then the groups.
func (s *Services) problems(st *pb.StatusResponse, there surroundings) []string {
	var out []string
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	hostLines, lost := lostHosts(there, st.GetInstances(), s.cfg.SilenceCause)
	out = slices.Concat(there.cuts.problems(), s.ownProblems(), there.problems, hostLines)
	var slow []*pb.Member
	for _, m := range there.members {
		if there.cuts.involve(m.GetNodeId()) || lost[m.GetNodeId()] {
			continue
		}
		by := there.missedBy[m.GetNodeId()]
		cause := s.cfg.SilenceCause(m.GetNodeId())
		if by != "" && cause != "" {
			add("member %s at %s does not respond to %s: %s", m.GetNodeId(), m.GetAddress(), by, cause)
		} else if by != "" && len(there.responses[m.GetNodeId()].GetProblems()) > 0 {
			add("member %s at %s is running, but does not respond to %s in Raft: fix its problems above",
				m.GetNodeId(), m.GetAddress(), by)
		} else if by != "" {
			add("member %s at %s does not respond to %s: check that it is running and reachable, or remove it",
				m.GetNodeId(), m.GetAddress(), by)
		} else if slices.Contains(there.silent, m.GetNodeId()) {
			slow = append(slow, m)
		}
	}
	out = append(out, slowMembers(slow)...)
	switch {
	case st.GetLeaderId() == "" && len(there.missedBy) == 0 && len(s.cfg.Problems()) > 0:
		add("no leader is known to %s", s.cfg.NodeID) // the others are there, and it says itself what it lacks
	case st.GetLeaderId() == "" && st.GetQuorum().GetVoters() > 0 && !lacksQuorum(st.GetQuorum()):
		add("no leader is known to %s, although a quorum of voters is reachable: "+
			"wait for the election, or check the nodes' logs",
			s.cfg.NodeID)
	case st.GetLeaderId() == "":
		add("no leader is known to %s: check that a quorum of the nodes is up and reachable", s.cfg.NodeID)
	case !st.GetLeaderKnown():
		add("the state of %s may be stale: no leader has confirmed it since the node started", s.cfg.NodeID)
	}
	for i, g := range st.GetGroups() {
		if why := st.GetFailingPrimaries()[g.GetName()]; why != "" {
			add("group %s: primary %s does not serve clients: %s", g.GetName(), g.GetHolder(), why)
		}
		instances := instancesOf(g.GetName(), st.GetInstances())
		for _, line := range append(s.groupProblems(g, instances, st.GetQuorum(), lost),
			failoverProblems(st, g, instances, st.GetStandbys()[i])...) {
			add("group %s%s", g.GetName(), line)
		}
	}
	return append(out, s.cfg.OtherProfiles()...)
}

// ownProblems is what is wrong with this node, for whoever asks any node: each line says which one
// it is. That there is no leader is not: all would say it.
func (s *Services) ownProblems() []string {
	var out []string
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	for _, line := range slices.Concat(s.cfg.Problems(), s.gateProblems()) {
		add("%s: %s", s.cfg.NodeID, line)
	}
	err := s.caughtUp()
	if leader, _ := s.leader(); leader != "" && err != nil {
		add("%s: %v", s.cfg.NodeID, err)
	}
	return out
}

func instancesOf(group string, all []*pb.Instance) []*pb.Instance {
	var out []*pb.Instance
	for _, inst := range all {
		if inst.GetGroup() == group {
			out = append(out, inst)
		}
	}
	return out
}

// groupProblems is what is wrong with one group: what follows its name. It omits the instances on
// lost hosts.
func (s *Services) groupProblems(g *pb.Group, instances []*pb.Instance, q *pb.Quorum, lost map[string]bool) []string {
	var out []string
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	switch {
	case len(instances) == 0 && (g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT || s.RunOut(g)):
		add(" has no primary, since no node has an instance in it: "+
			"start hanode with '--group %s', or use 'hactl group delete %s'",
			g.GetName(), g.GetName())
	case g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT:
		add(" has no primary")
	case s.RunOut(g) && lacksQuorum(q):
		add(": the lease of %s has expired according to %s: "+
			"check that a quorum of the nodes is up, and query another node",
			g.GetHolder(), s.cfg.NodeID)
	case s.RunOut(g):
		add(": the lease of %s has expired according to %s, and no instance has taken over",
			g.GetHolder(), s.cfg.NodeID)
	case g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING && freshFor(g, s.sinceRenewal(g)) == 0:
		add(": its lease has not been renewed in time")
	}
	if g.GetHeld() {
		add(" is held after %d failovers: find the cause, then use 'hactl group resume %s'",
			g.GetFailoversSinceCalm(), g.GetName())
	}
	if g.GetPaused() {
		add(" is paused: %s: resume it with 'hactl group resume %s'",
			cmp.Or(g.GetPauseReason(), "no reason given"), g.GetName())
	}
	r, _ := s.cfg.State.Rollout(g.GetName())
	switch r.GetPhase() {
	case pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK:
		add(": its rollout to %s is being rolled back: %s", nameOf(r.GetTarget()), r.GetReason())
	case pb.RolloutPhase_ROLLOUT_PHASE_FAILED:
		if !slices.ContainsFunc(instances, func(i *pb.Instance) bool {
			return i.GetModel().GetDigest() != g.GetDesiredModel().GetDigest()
		}) {
			break // they have got it since
		}
		add(": its rollout to %s could not be rolled back on every instance: %s", nameOf(r.GetTarget()), r.GetReason())
	}
	if r.GetPaused() {
		add(": its rollout to %s is paused: %s: resume it with 'hactl rollout resume %s'",
			nameOf(r.GetTarget()), cmp.Or(r.GetPauseReason(), "no reason given"), g.GetName())
	}
	instances = slices.DeleteFunc(slices.Clone(instances), func(in *pb.Instance) bool { return lost[in.GetNodeId()] })
	return append(out, instanceProblems(g, instances, r)...)
}

// instanceProblems is what the instances of a group lack.
// While a rollout is under way each of its two models will do. r may be nil.
func instanceProblems(g *pb.Group, instances []*pb.Instance, r *pb.Rollout) []string {
	var out []string
	add := func(format string, args ...any) { out = append(out, fmt.Sprintf(format, args...)) }
	desired := g.GetDesiredModel()
	moving := rollout.Fit(g, r)
	for _, inst := range instances {
		ready := inst.GetState() == pb.InstanceState_INSTANCE_STATE_READY
		wrong := desired.GetDigest() != "" &&
			inst.GetModel().GetDigest() != desired.GetDigest() &&
			!slices.ContainsFunc(moving, func(m *pb.ModelRef) bool {
				return m.GetDigest() == inst.GetModel().GetDigest()
			})
		holds := inst.GetNodeId() == g.GetHolder()
		if !ready && (holds || instance.Suspended(inst) == "") {
			name := strings.ToLower(strings.TrimPrefix(inst.GetState().String(), "INSTANCE_STATE_"))
			if why := inst.GetReason(); why != "" {
				name += ", " + why
			}
			next := "check its model server and node"
			step := rollout.Instance(r, inst.GetNodeId())
			if rollout.Active(r) && step.GetState() == pb.RolloutInstanceState_ROLLOUT_INSTANCE_STATE_LOADING {
				next = fmt.Sprintf("a rollout is updating it to %s, see hactl rollout status %s",
					nameOf(step.GetDesired()), g.GetName())
			}
			add(": the instance of %s is not ready (%s): %s", inst.GetNodeId(), name, next)
		}
		if holds && wrong {
			add(": its primary %s does not have the desired model %s: "+
				"switch over to an instance that has it, or load it there",
				inst.GetNodeId(), nameOf(desired))
		}
	}
	return out
}

func (x *clusterServer) ListMembers(ctx context.Context, req *pb.ListMembersRequest) (*pb.ListMembersResponse, error) {
	if req.GetLevel() == pb.ReadLevel_READ_LEVEL_LOCAL {
		return &pb.ListMembersResponse{Members: x.s.cfg.Membership.Members()}, nil
	}
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.ListMembersResponse, error) {
		if err := x.s.cfg.Reader.Read(ctx); err != nil {
			return nil, err
		}
		return &pb.ListMembersResponse{Members: x.s.cfg.Membership.Members()}, nil
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.ListMembersResponse, error) {
		return pb.NewClusterServiceClient(conn).ListMembers(ctx, &pb.ListMembersRequest{})
	})
}

func (x *clusterServer) AddMember(ctx context.Context, req *pb.AddMemberRequest) (*pb.AddMemberResponse, error) {
	if err := first(checkNodeID(req.GetNodeId()), checkAddress(req.GetAddress())); err != nil {
		return nil, err
	}
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.AddMemberResponse, error) {
		m, err := x.s.cfg.Membership.Add(ctx, req.GetNodeId(), req.GetAddress(), req.GetReplica())
		if err != nil {
			return nil, err
		}
		return &pb.AddMemberResponse{Member: m}, nil
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.AddMemberResponse, error) {
		return pb.NewClusterServiceClient(conn).AddMember(ctx, req)
	})
}

// checkAddress wants host and port.
func checkAddress(v string) error {
	if err := checkName("address", v, hastate.MaxURIBytes); err != nil {
		return err
	}
	host, port, err := net.SplitHostPort(v)
	if err != nil || host == "" || port == "" || port == "0" {
		return invalid("address %q must be a host:port that the other nodes can reach", v)
	}
	return nil
}

func (x *clusterServer) RemoveMember(
	ctx context.Context,
	req *pb.RemoveMemberRequest,
) (*pb.RemoveMemberResponse, error) {
	if err := checkNodeID(req.GetNodeId()); err != nil {
		return nil, err
	}
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.RemoveMemberResponse, error) {
		return &pb.RemoveMemberResponse{}, x.s.cfg.Membership.Remove(ctx, req.GetNodeId(), req.GetForce())
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.RemoveMemberResponse, error) {
		return pb.NewClusterServiceClient(conn).RemoveMember(ctx, req)
	})
}

func (x *clusterServer) PromoteMember(
	ctx context.Context,
	req *pb.PromoteMemberRequest,
) (*pb.PromoteMemberResponse, error) {
	if err := checkNodeID(req.GetNodeId()); err != nil {
		return nil, err
	}
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.PromoteMemberResponse, error) {
		return &pb.PromoteMemberResponse{}, x.s.cfg.Membership.Promote(ctx, req.GetNodeId())
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.PromoteMemberResponse, error) {
		return pb.NewClusterServiceClient(conn).PromoteMember(ctx, req)
	})
}

func (x *clusterServer) DemoteMember(
	ctx context.Context,
	req *pb.DemoteMemberRequest,
) (*pb.DemoteMemberResponse, error) {
	if err := checkNodeID(req.GetNodeId()); err != nil {
		return nil, err
	}
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.DemoteMemberResponse, error) {
		return &pb.DemoteMemberResponse{}, x.s.cfg.Membership.Demote(ctx, req.GetNodeId())
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.DemoteMemberResponse, error) {
		return pb.NewClusterServiceClient(conn).DemoteMember(ctx, req)
	})
}

func (x *clusterServer) TransferLeadership(
	ctx context.Context,
	req *pb.TransferLeadershipRequest,
) (*pb.TransferLeadershipResponse, error) {
	if err := checkText("to", req.GetTo(), hastate.MaxNameBytes); err != nil {
		return nil, err
	}
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.TransferLeadershipResponse, error) {
		id, err := x.s.cfg.Membership.Transfer(ctx, req.GetTo())
		if err != nil {
			return nil, err
		}
		return &pb.TransferLeadershipResponse{LeaderId: id}, nil
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.TransferLeadershipResponse, error) {
		return pb.NewClusterServiceClient(conn).TransferLeadership(ctx, req)
	})
}
