// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/cluster/member"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// votersByHost groups the voters by the host that they run on.
func votersByHost(members []*pb.Member) map[string][]*pb.Member {
	addresses := map[string]string{}
	for _, m := range members {
		addresses[m.GetNodeId()] = m.GetAddress()
	}
	hosts := member.Hosts(addresses)
	voters := map[string][]*pb.Member{}
	for _, m := range members {
		if m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
			host := hosts[m.GetNodeId()]
			voters[host] = append(voters[host], m)
		}
	}
	return voters
}

// quorumOf counts the voters, and how many more of their hosts may fail. A voter whose disk is
// full is reachable, but cannot stand in for another.
func (s *Services) quorumOf(members []*pb.Member, problems ...problem.Problem) *pb.Quorum {
	q := &pb.Quorum{}
	var votesOfHosts []uint32
	var left uint32
	for _, voters := range votersByHost(members) {
		var votes uint32
		for _, m := range voters {
			q.Voters++
			if self := m.GetNodeId() == s.cfg.NodeID; self && !s.cfg.Suspended() || !self && m.GetReachable() {
				q.Reachable++
				isFull := func(p problem.Problem) bool { return p.Code == problem.DiskFull && p.Node == m.GetNodeId() }
				if !slices.ContainsFunc(problems, isFull) {
					votes++
				}
			}
		}
		left += votes
		votesOfHosts = append(votesOfHosts, votes)
	}

	// In the worst case, the hosts with the most votes fail first.
	slices.Sort(votesOfHosts)
	for _, votes := range slices.Backward(votesOfHosts) {
		left -= votes
		if left <= q.GetVoters()/2 {
			break
		}
		q.CanLose++
	}
	return q
}

// sharedVoteWarnings names the hosts that have more than one voter.
func sharedVoteWarnings(members []*pb.Member) (lines []string) {
	voters := votersByHost(members)
	for _, host := range slices.Sorted(maps.Keys(voters)) {
		var ids []string
		for _, m := range voters[host] {
			ids = append(ids, m.GetNodeId())
		}
		slices.Sort(ids) // in a fleet, the host's own node comes first
		if len(ids) > 1 {
			lines = append(lines, fmt.Sprintf("host %s has %d voters (%s), which the quorum would lose together: "+
				"keep one voter on each host, as with 'hactl member demote %s'",
				host, len(ids), strings.Join(ids, ", "), ids[len(ids)-1]))
		}
	}
	return lines
}

// evenVoteWarnings has one if a voter only adds a way to lose the quorum. Two voters are a problem of
// their own.
func evenVoteWarnings(members []*pb.Member) []string {
	voters := 0
	for _, ofHost := range votersByHost(members) {
		voters += len(ofHost)
	}
	if voters < 4 || voters%2 == 1 {
		return nil
	}
	return []string{fmt.Sprintf("%d voters survive no more losses than %d: add one, or run 'hactl member demote'",
		voters, voters-1)}
}
