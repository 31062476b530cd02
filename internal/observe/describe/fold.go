// SPDX-License-Identifier: Apache-2.0

package describe

import (
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The most servers and application gates that get a line each although they are healthy.
const maxListedServers, maxListedAppGates = 16, 8

// SplitServers returns the servers of a pool that get a line each, and in a large cluster the
// healthy ones, which share one.
func SplitServers(p Pool, st *pb.StatusResponse) (listed, healthy []Server) {
	for _, s := range p.Servers {
		asExpected := s.Status == Serving || (s.Status == "standby" && !p.Balanced)
		if len(st.GetInstances()) > maxListedServers && s.Why == "" && asExpected && !CrashedRecently(s.Uptime) {
			healthy = append(healthy, s)
		} else {
			listed = append(listed, s)
		}
	}
	return listed, healthy
}

// SplitAppGates returns the application gates that get a line each, and if there are many, those
// without errors, which share one.
func SplitAppGates(gates []*pb.AppGateStatus) (listed, healthy []*pb.AppGateStatus) {
	if len(gates) <= maxListedAppGates {
		return gates, nil
	}
	failing := func(g *pb.AppGateStatus) bool {
		counts := g.GetTraffic().GetRequests()
		// A few refused or abandoned requests are normal.
		mostlyUnserved := g.GetTraffic().GetRefused()+g.GetTraffic().GetAbandoned() > Served(g.GetTraffic())
		return counts.GetFailed()+counts.GetServerErrors() > 0 || mostlyUnserved
	}
	return slices.DeleteFunc(slices.Clone(gates), func(g *pb.AppGateStatus) bool {
		return !failing(g)
	}), slices.DeleteFunc(slices.Clone(gates), failing)
}
