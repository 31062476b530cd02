// SPDX-License-Identifier: Apache-2.0

package api

import (
	"maps"
	"net"
	"slices"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/status/revision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (s *Services) drainMarks() revision.Drained {
	// A failing disk is a problem of its own.
	record, _, _ := s.cfg.State.Session(auth.FleetGroup, revision.DrainedSession)
	return revision.ParseDrained(record.GetValue())
}

// drainedHosts returns those of the members' hosts that "hactl host drain" has marked.
func (s *Services) drainedHosts(members []*pb.Member) (hosts []*pb.DrainedHost) {
	marks := s.drainMarks()
	hostOf := map[string]string{}
	for _, m := range members {
		hostOf[m.GetNodeId()], _, _ = net.SplitHostPort(m.GetAddress()) // addresses are validated when members join
	}
	for _, id := range slices.Sorted(maps.Keys(marks)) {
		if hostOf[id] == "" {
			continue
		}
		drained := &pb.DrainedHost{
			Host:        hostOf[id],
			By:          marks[id].By,
			SinceUnixMs: marks[id].At.UnixMilli(),
			Reason:      marks[id].Reason,
		}
		for _, m := range members {
			if hostOf[m.GetNodeId()] == hostOf[id] {
				drained.NodeIds = append(drained.NodeIds, m.GetNodeId())
			}
		}
		hosts = append(hosts, drained)
	}
	return hosts
}

// expectedOfDrained are the problems of a host whose servers are stopped, or that reboots.
var expectedOfDrained = []problem.Code{
	problem.HostUnreachable, problem.NodeUnreachable, problem.NodeTimeout, problem.NodeBehind, problem.ReplicaBehind,
	problem.GateUnreachable, problem.ServerNotReady, problem.ServerUnreachable, problem.StandbyIneligible,
}

// withoutDrained drops the problems that a drain causes on purpose. A model without a server, or with
// too few for its load, remains one.
func withoutDrained(problems []problem.Problem, st *pb.StatusResponse) []problem.Problem {
	for _, drained := range st.GetDrainedHosts() {
		// A server across hosts stops with any of its ranks.
		stopped := slices.Clone(drained.GetNodeIds())
		for _, server := range st.GetUptimes() {
			if slices.ContainsFunc(
				server.GetWorkerNodeIds(),
				func(id string) bool { return slices.Contains(stopped, id) },
			) {
				stopped = append(stopped, server.GetNodeId())
			}
		}
		isThere := func(node string) bool { return slices.Contains(stopped, node) }
		problems = slices.DeleteFunc(problems, func(p problem.Problem) bool {
			if p.Code == problem.NoStandby {
				return slices.ContainsFunc(instancesOf(p.Group, st.GetInstances()), func(in *pb.Instance) bool {
					return isThere(in.GetNodeId())
				})
			}
			return slices.Contains(expectedOfDrained, p.Code) && (p.Host == drained.GetHost() || isThere(p.Node))
		})
	}
	return problems
}
