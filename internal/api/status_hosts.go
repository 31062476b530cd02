// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"maps"
	"net"
	"slices"

	"github.com/hastate/hastate/internal/status/problem"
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
		isAcross := func(u *pb.ServerUptime) bool { return u.GetGroup() == g.GetName() && len(u.GetWorkerNodeIds()) > 0 }
		if len(hosts) == 1 && slices.ContainsFunc(st.GetUptimes(), isAcross) {
			lines = append(lines, fmt.Sprintf(
				"group %s has one server, and is down if any of its hosts is lost: %s",
				g.GetName(),
				adviceIn(st, "add a server on other hosts", "add a list of hosts to across in fleet.yaml"),
			))
		} else if len(slices.Compact(hosts)) == 1 {
			lines = append(lines, fmt.Sprintf(
				"group %s runs only on host %s, and is down if that host is lost: %s", g.GetName(), hosts[0],
				adviceIn(st, "add a server on another host", "add a host to the model in fleet.yaml"),
			))
		}
	}
	return lines
}

// checkOrReplaceHost is the advice in a fleet about a host that does not respond.
const checkOrReplaceHost = "check that it is running and reachable, " +
	"or replace the host in fleet.yaml and run 'hactl apply'"

// lostHosts returns a problem for each host whose nodes are all gone, and the IDs of those nodes. It
// leaves out a host about which more is known, and one with a single node, except a fleet's witness.
func lostHosts(
	there surroundings,
	instances []*pb.Instance,
	cause func(node string) string,
) (problems []problem.Problem, lost map[string]bool) {
	nodesOf := map[string][]string{}
	lost = map[string]bool{}
	for _, m := range there.members {
		host, _, _ := net.SplitHostPort(m.GetAddress())
		nodesOf[host] = append(nodesOf[host], m.GetNodeId())
	}
	mayRun := func(id string) bool {
		return there.missedBy[id] == "" || there.responses[id] != nil || there.cuts.involve(id) || cause(id) != ""
	}
	for _, host := range slices.Sorted(maps.Keys(nodesOf)) {
		nodes := nodesOf[host]
		servers := 0
		for _, in := range instances {
			if slices.Contains(nodes, in.GetNodeId()) {
				servers++
			}
		}
		isWitness := servers == 0 && len(nodesOf) < len(there.members)
		if host == "" || len(nodes) < 2 && !isWitness || slices.ContainsFunc(nodes, mayRun) {
			continue
		}
		for _, id := range nodes {
			lost[id] = true
		}
		share := ""
		if servers > 0 {
			share = fmt.Sprintf(", with %d of the %d model servers,", servers, len(instances))
		}
		problems = append(problems, problem.New(problem.HostUnreachable, problem.Subject{Host: host},
			"host %s%s does not respond to %s", host, share, there.missedBy[nodes[0]]).
			Fix("check that it is running and reachable, or replace it").FixInFleet(checkOrReplaceHost))
	}
	return problems, lost
}

// slowMembers describes the members that did not answer a health query in time. Many share one
// problem.
func slowMembers(slow []*pb.Member) (problems []problem.Problem) {
	const maxLines = 2
	others := ""
	if len(slow) > maxLines {
		others = fmt.Sprintf(" and %d others", len(slow)-1)
		slow = slow[:1]
	}
	for _, m := range slow {
		problems = append(problems, problem.New(problem.NodeTimeout, problem.Subject{Node: m.GetNodeId()},
			"health query to member %s%s timed out", m.GetNodeId(), others).
			Fix("check it with 'hactl --endpoints %s status'", m.GetAddress()))
	}
	return problems
}
