// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// members are those that this node knows, and whether they answer. A node that does not lead hears
// from the others about once a second, the leader all the time: whom that one misses counts as
// missing here, too. missedBy has who misses a member, by node id. Without an answer of the leader
// within peerPatience it is what this node knows.
func (s *Services) members(ctx context.Context) (members []*pb.Member, missedBy map[string]string) {
	ctx, cancel := context.WithTimeout(ctx, peerPatience)
	defer cancel()
	known := s.known()
	members = known.members
	missedBy = known.missedBy
	leader, local := s.leader()
	seen := map[string]*pb.Member{}
	if !local && leader != "" && string(leader) != s.cfg.NodeID {
		for _, m := range s.MembersOf(ctx, string(leader)) {
			seen[m.GetNodeId()] = m
		}
	}
	for i, m := range members {
		there, known := seen[m.GetNodeId()]
		switch {
		case m.GetNodeId() == s.cfg.NodeID, m.GetNodeId() == string(leader):
			// Only another node at its address would miss the leader.
		case !m.GetReachable(): // missed here, too
		case known && !there.GetReachable():
			missedBy[m.GetNodeId()] = string(leader)
			members[i] = proto.CloneOf(m)
			members[i].Reachable = false
			members[i].LastContactMs = there.GetLastContactMs()
		}
	}
	return members, missedBy
}

// MembersOf are the members as another node has them, none if it does not say so before ctx ends.
func (s *Services) MembersOf(ctx context.Context, node string) []*pb.Member {
	conn, err := s.cfg.Peers.Conn(raft.ServerID(node))
	if err != nil {
		return nil
	}
	resp, err := pb.NewClusterServiceClient(conn).ListMembers(ctx, &pb.ListMembersRequest{
		Level: pb.ReadLevel_READ_LEVEL_LOCAL,
	})
	if err != nil {
		return nil
	}
	return resp.GetMembers()
}

// surroundings is what the records do not say.
type surroundings struct {
	members []*pb.Member
	// missedBy is as members has it.
	missedBy map[string]string
	drains   []*pb.Drain
	// problems are what other nodes report about themselves.
	problems []problem.Problem
	// silent are the nodes that seem to be up, but have not responded.
	silent []string
	// candidates are the instances of the nodes that have answered.
	candidates canvasses
	// backups says which of the nodes that responded have backup settings.
	backups  map[string]bool
	warnings []string
	resume   []*pb.ResumeSupport
	uptimes  []*pb.ServerUptime
	// responses are those of the other nodes, by node ID.
	responses map[string]*peerpb.DrainsResponse
	cuts      cutLinks
}

// known is around without a question to anybody.
func (s *Services) known() surroundings {
	k := surroundings{
		members:    slices.Clone(s.cfg.Membership.Members()),
		missedBy:   map[string]string{},
		candidates: canvasses{},
		drains:     s.cfg.Holders.Drains().GetDrains(),
	}
	for _, m := range k.members {
		if !m.GetReachable() && m.GetNodeId() != s.cfg.NodeID {
			k.missedBy[m.GetNodeId()] = s.cfg.NodeID
		}
	}
	return k
}

// around asks the other nodes: who answers, which primaries drain, and what is wrong there. See
// patienceFor for how long it may take.
func (s *Services) around(ctx context.Context, req *peerpb.DrainsRequest) surroundings {
	others := s.worthAsking(s.cfg.Membership.Members())
	ctx, cancel := context.WithTimeout(ctx, patienceFor(others))
	defer cancel()
	var (
		asking sync.WaitGroup
		there  surroundings
	)
	asking.Go(func() {
		all, byNode, silent := s.drains(ctx, others, req)
		there.responses = byNode
		there.candidates = canvasses{}
		for id, resp := range byNode {
			there.candidates[id] = resp.GetCandidates()
		}
		there.backups = all.GetBackupsConfigured()
		there.warnings = all.GetWarnings()
		there.resume = all.GetResumeSupport()
		there.uptimes = all.GetUptimes()
		there.drains = all.GetDrains()
		for _, m := range others {
			there.problems = append(there.problems, problem.Reported(byNode[m.GetNodeId()])...)
		}
		there.silent = silent
	})
	if req.GetCheckRoutes() {
		asking.Go(func() { s.checkRoutes(ctx) })
	}
	members, missedBy := s.members(ctx)
	asking.Wait()
	there.members = members
	there.missedBy = missedBy
	s.missUnreachable(&there)
	there.cuts = s.findCutLinks(there.responses)
	return there
}

// aroundAt is around for a read at a level. For a local one it is what this node knows itself.
func (s *Services) aroundAt(ctx context.Context, level pb.ReadLevel) ([]*pb.Member, []*pb.Drain) {
	if level == pb.ReadLevel_READ_LEVEL_LOCAL {
		return s.cfg.Membership.Members(), s.cfg.Holders.Drains().GetDrains()
	}
	there := s.around(ctx, &peerpb.DrainsRequest{})
	return there.running(), there.drains
}
