// SPDX-License-Identifier: Apache-2.0

package api

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// refreshSpares replaces the reasons of resting spares with what their nodes have just said. A
// record is up to a second older.
func refreshSpares(instances []*pb.Instance, asked canvasses) {
	for i, in := range instances {
		if s := asked[in.GetNodeId()][in.GetGroup()].GetSpare(); s != nil && spare.Rests(in) {
			instances[i] = proto.CloneOf(in)
			instances[i].Code = condition.None.Field()
			instances[i].SpareState = s.GetState()
			instances[i].Reason = spare.Describe(s)
		}
	}
}

// addSpares completes the standbys in a status with what the spares' nodes have said.
func addSpares(st *pb.StatusResponse, asked canvasses) {
	for _, standbys := range st.GetStandbys() {
		for _, in := range instancesOf(standbys.GetGroup(), st.GetInstances()) {
			if s := asked[in.GetNodeId()][in.GetGroup()].GetSpare(); s != nil {
				standbys.Spares = append(standbys.Spares, s)
			}
		}
	}
	all := spare.All(st)
	if len(all) == 0 {
		return
	}
	uncovered := spare.Uncovered(st.GetInstances(), all, st.GetMembers())
	for _, s := range all {
		s.Uncovered = uncovered[s.GetGroup()]
	}
}

// spareMoves returns the newest moves of a group's spares, as far as their nodes remember them.
func spareMoves(group string, known *peerpb.DrainsResponse, limit int) []*pb.SpareMove {
	moves := slices.DeleteFunc(known.GetSpareMoves(), func(m *pb.SpareMove) bool { return m.GetGroup() != group })
	slices.Reverse(moves)
	slices.SortStableFunc(moves, func(a, b *pb.SpareMove) int { return cmp.Compare(b.GetUnixMs(), a.GetUnixMs()) })
	return moves[:min(len(moves), limit)]
}

// restingSpare is the candidate of a spare that does not serve. No election wakes it, but it comes
// by itself if it is cover.
func restingSpare(in *pb.Instance, applied uint64) election.Candidate {
	c := eligibility.FromRecord(in, applied)
	c.Unwilling = !spare.Covers(spare.StateOf(in))
	return c
}

// spareStandsIn reports whether a group's primary is a spare that replaces one of its servers.
func spareStandsIn(g *pb.Group, instances []*pb.Instance) bool {
	isSparePrimary := func(in *pb.Instance) bool { return spare.Is(in) && in.GetNodeId() == g.GetHolder() }
	isRegular := func(in *pb.Instance) bool { return !spare.Is(in) }
	return slices.ContainsFunc(instances, isSparePrimary) && slices.ContainsFunc(instances, isRegular)
}
