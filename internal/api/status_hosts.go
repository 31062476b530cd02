// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"maps"
	"net"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// singleHostWarnings names the groups that the loss of one host would take down. It is silent about
// a cluster on one machine.
func singleHostWarnings(st *pb.StatusResponse) (lines []string) {
	hostOf := map[string]string{}
	for _, m := range st.GetMembers() {
		hostOf[m.GetNodeId()], _, _ = net.SplitHostPort(m.GetAddress()) // addresses are validated when members join
	}
	if len(slices.Compact(slices.Collect(maps.Values(hostOf)))) < 2 {
		return nil
	}
	for _, g := range st.GetGroups() {
		var hosts []string
		for _, in := range instancesOf(g.GetName(), st.GetInstances()) {
			hosts = append(hosts, hostOf[in.GetNodeId()])
		}
		if len(slices.Compact(hosts)) == 1 {
			lines = append(lines, fmt.Sprintf("group %s runs only on host %s, and is down if that host is lost: add a server on another host", g.GetName(), hosts[0]))
		}
	}
	return lines
}
