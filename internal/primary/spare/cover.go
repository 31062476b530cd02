// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"maps"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Uncovered returns, for each group that has spares, the losses of one or two hosts that could
// leave it without a server. hosts has the host of each node.
func Uncovered(instances []*pb.Instance, known []*pb.Spare, hosts map[string]string) map[string][]string {
	spares := map[string][]*pb.Spare{}
	servers := map[string][]string{}
	all := map[string]bool{}
	for _, s := range known {
		all[hosts[s.GetNodeId()]] = true
		spares[s.GetGroup()] = append(spares[s.GetGroup()], s)
	}
	for _, in := range instances {
		if host := hosts[in.GetNodeId()]; !Is(in) && in.GetState() == pb.InstanceState_INSTANCE_STATE_READY {
			all[host] = true
			servers[in.GetGroup()] = append(servers[in.GetGroup()], host)
		}
	}
	// exposed returns the groups for which the spares may not be enough.
	exposed := func(lost ...string) (groups []string) {
		var needs [][]*pb.Spare
		for group, own := range spares {
			if slices.ContainsFunc(servers[group], func(host string) bool { return !slices.Contains(lost, host) }) {
				continue
			}
			groups = append(groups, group)
			needs = append(needs, slices.DeleteFunc(slices.Clone(own), func(s *pb.Spare) bool {
				return s.GetLastStartMs() == 0 || s.GetFailure() != "" || slices.Contains(lost, hosts[s.GetNodeId()])
			}))
		}
		return competing(groups, needs)
	}
	uncovered := map[string][]string{}
	names := slices.Sorted(maps.Keys(all))
	alone := map[string][]string{}
	for _, host := range names {
		alone[host] = exposed(host)
		for _, group := range alone[host] {
			uncovered[group] = append(uncovered[group], host)
		}
	}
	for i, a := range names {
		for _, b := range names[i+1:] {
			for _, group := range exposed(a, b) {
				if !slices.Contains(alone[a], group) && !slices.Contains(alone[b], group) {
					uncovered[group] = append(uncovered[group], a+" and "+b)
				}
			}
		}
	}
	return uncovered
}

// competing returns the groups that the others could leave without any of their spares. A spare
// that serves is never moved, so the order of the losses decides, and this assumes the worst.
func competing(groups []string, spares [][]*pb.Spare) (exposed []string) {
	for i, own := range spares {
		// Each other group takes one spare, and with it at most so many of these.
		blocked := 0
		contested := map[*pb.Spare]bool{}
		for _, others := range slices.Delete(slices.Clone(spares), i, i+1) {
			most := 0
			for _, other := range others {
				n := 0
				for _, s := range own {
					if Overlap(s, other) && s.GetNeed() != noServer {
						n++
						contested[s] = true
					}
				}
				most = max(most, n)
			}
			blocked += most
		}
		if min(blocked, len(contested)) == len(own) {
			exposed = append(exposed, groups[i])
		}
	}
	return exposed
}
