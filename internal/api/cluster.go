// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"encoding/hex"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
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
		res := &pb.StatusResponse{Endpoints: s.endpoints(ctx)}
		s.nameLeader(res)
		return res, nil
	}
	there := s.known()
	newest, _ := s.cfg.State.Applied()
	newest = eligibility.NewestIndex(there.members, newest)
	if req.GetAskOthers() {
		// First, because it may take a while.
		there = s.around(ctx, &peerpb.DrainsRequest{CheckRoutes: checkRoutes, WithOutput: getsOutput(ctx, req)})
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
		Quorum:       s.quorumOf(there.members, there.problems...),
	}
	res.FeatureLevels = s.cfg.Membership.FeatureLevels()
	res.Warnings = append(res.Warnings, s.cfg.Membership.LevelWarnings()...)
	there.candidates[s.cfg.NodeID] = s.ownCandidates(ctx)
	s.nameLeader(res)
	var ofFleet []problem.Problem
	if req.GetAskOthers() {
		ofFleet = s.addRevision(res, there) // early, because the wording of advice depends on it
	}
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
	res.Rollouts = s.activeRollouts(res.GetGroups())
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
	problems := s.problems(res, there)
	if req.GetAskOthers() {
		problems = append(problems, addUnservedRequests(res)...)
		problems = append(problems, s.addClientCertificates(res, there)...)
		problems = append(problems, s.addSilentAppGates(res, there)...)
		addUptimes(res, there)
	}
	ofBackups := addBackupSettings(res, there.backups, s.cfg.Membership.OffSite())
	problems = slices.Concat(problems, s.addReplicas(res, there), ofBackups, ofFleet)
	res.DrainedHosts = s.drainedHosts(res.GetMembers())
	problems = withoutDrained(problems, res)
	res.Warnings = slices.Concat(
		res.Warnings,
		singleHostWarnings(res),
		sharedVoteWarnings(res.GetMembers()),
		evenVoteWarnings(res.GetMembers()),
		there.warnings,
	)
	res.ResumeSupport = there.resume
	adviseFleet(res, problems)
	if req.GetAskOthers() {
		s.addHistory(res, there, problems)
	}
	res.Problems = problem.Lines(problems)
	res.ProblemDetails = problem.Fold(problems, res)
	if req.GetAskOthers() {
		res.Headline = s.cfg.Headline(res)
	}
	return res, nil
}

func (s *Services) nameLeader(res *pb.StatusResponse) {
	if id, _ := s.leader(); id != "" {
		res.LeaderAddress = s.cfg.Address(id)
		res.LeaderId = string(id)
	}
}

func (s *Services) activeRollouts(groups []*pb.Group) (active []*pb.Rollout) {
	for _, g := range groups {
		if r, _ := s.cfg.State.Rollout(g.GetName()); rollout.Active(r) {
			active = append(active, r)
		}
	}
	return active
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
