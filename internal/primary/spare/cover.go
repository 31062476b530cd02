// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"maps"
	"net"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Uncovered returns, for each group that has spares, the losses of one or two hosts that could
// leave it without a server. A loss is written as "a" or "a and b".
func Uncovered(instances []*pb.Instance, spares []*pb.Spare, members []*pb.Member) map[string][]string {
	layout := newPlacement(instances, spares, members)
	uncovered := map[string][]string{}

	exposedByHost := map[string][]string{}
	for _, host := range layout.hosts {
		exposedByHost[host] = layout.exposedGroups(host)
		for _, group := range exposedByHost[host] {
			uncovered[group] = append(uncovered[group], host)
		}
	}

	// A pair is listed only if neither of its hosts is enough alone.
	for i, first := range layout.hosts {
		for _, second := range layout.hosts[i+1:] {
			for _, group := range layout.exposedGroups(first, second) {
				if !slices.Contains(exposedByHost[first], group) && !slices.Contains(exposedByHost[second], group) {
					uncovered[group] = append(uncovered[group], first+" and "+second)
				}
			}
		}
	}
	return uncovered
}

// placement says on which hosts the servers and spares are.
type placement struct {
	// hosts are those with a ready server, a spare or a vote, sorted.
	hosts []string
	// hostOfNode has the host of each node.
	hostOfNode map[string]string
	// serverHosts has, for each group, the hosts of its ready servers that are not spares.
	serverHosts map[string][]string
	// spares has the spares of each group that has any.
	spares map[string][]*pb.Spare
	// voters are the members with a vote.
	voters []*pb.Member
}

func newPlacement(instances []*pb.Instance, spares []*pb.Spare, members []*pb.Member) placement {
	hostOfNode := map[string]string{}
	layout := placement{
		hostOfNode:  hostOfNode,
		serverHosts: map[string][]string{},
		spares:      map[string][]*pb.Spare{},
	}
	hosts := map[string]bool{}
	for _, member := range members {
		host, _, _ := net.SplitHostPort(member.GetAddress()) // addresses are validated when members join
		hostOfNode[member.GetNodeId()] = host
		if member.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER {
			hosts[host] = true
			layout.voters = append(layout.voters, member)
		}
	}
	for _, spare := range spares {
		group := spare.GetGroup()
		hosts[hostOfNode[spare.GetNodeId()]] = true
		layout.spares[group] = append(layout.spares[group], spare)
	}
	for _, record := range instances {
		isReadyServer := !isSpare(record) && record.GetState() == pb.InstanceState_INSTANCE_STATE_READY
		if !isReadyServer {
			continue
		}
		group := record.GetGroup()
		host := hostOfNode[record.GetNodeId()]
		hosts[host] = true
		layout.serverHosts[group] = append(layout.serverHosts[group], host)
	}
	layout.hosts = slices.Sorted(maps.Keys(hosts))
	return layout
}

// keepsQuorum reports whether a majority of the voters is reachable without these hosts.
func (p placement) keepsQuorum(lost []string) bool {
	left := 0
	for _, voter := range p.voters {
		if voter.GetReachable() && !slices.Contains(lost, p.hostOfNode[voter.GetNodeId()]) {
			left++
		}
	}
	return left > len(p.voters)/2
}

// exposedGroups returns the groups that may be left without a server if these hosts are lost, even
// with their spares.
func (p placement) exposedGroups(lost ...string) []string {
	survives := func(host string) bool { return !slices.Contains(lost, host) }
	hasQuorum := p.keepsQuorum(lost)

	// The groups that have lost all their servers compete for the spares that still work.
	usable := map[string][]*pb.Spare{}
	for group, spares := range p.spares {
		if slices.ContainsFunc(p.serverHosts[group], survives) {
			continue
		}
		var working []*pb.Spare
		for _, spare := range spares {
			tested := spare.GetLastStartMs() != 0 && spare.GetFailure() == ""
			mayServe := hasQuorum || spare.GetState() == Serving // no spare starts without a quorum
			if tested && mayServe && survives(p.hostOfNode[spare.GetNodeId()]) {
				working = append(working, spare)
			}
		}
		usable[group] = working
	}

	var exposed []string
	for group := range usable {
		if mayLoseAllSpares(group, usable) {
			exposed = append(exposed, group)
		}
	}
	return exposed
}

// mayLoseAllSpares reports whether other groups could take the GPUs of all of a group's spares.
// usable has the working spares of each group that has lost its servers. A spare that serves is
// never moved, so the result depends on the order of the losses, and this assumes the worst order.
func mayLoseAllSpares(group string, usable map[string][]*pb.Spare) bool {
	spares := usable[group]
	blocked := 0
	contested := map[*pb.Spare]bool{}
	for otherGroup, rivals := range usable {
		if otherGroup == group {
			continue
		}
		// The other group starts one of its spares: assume the one that blocks the most.
		most := 0
		for _, rival := range rivals {
			victims := blockedBy(rival, spares)
			most = max(most, len(victims))
			for _, spare := range victims {
				contested[spare] = true
			}
		}
		blocked += most
	}
	// The sum may count a spare once for each group, so the number of distinct spares caps it.
	return min(blocked, len(contested)) == len(spares)
}

// blockedBy returns the spares that cannot start while rival has its GPUs. A spare whose need is
// already noServer is not among them, because no rival can take its GPUs.
func blockedBy(rival *pb.Spare, spares []*pb.Spare) []*pb.Spare {
	var blocked []*pb.Spare
	for _, spare := range spares {
		if Overlap(spare, rival) && spare.GetNeed() != noServer {
			blocked = append(blocked, spare)
		}
	}
	return blocked
}
