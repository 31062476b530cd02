// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fleetStatus shows the servers, and leaves out what is normal.
func fleetStatus(t table, resp *pb.StatusResponse) {
	var versions []string
	reachable := map[string]bool{}
	for _, m := range resp.GetMembers() {
		if m.GetReachable() {
			reachable[m.GetNodeId()] = true
			versions = append(versions, cmp.Or(m.GetVersion(), "unknown"))
		}
	}
	slices.Sort(versions)
	serversTable(t, resp)
	uptimesTable(t, resp.GetUptimes())
	appGatesTable(t, resp.GetAppGates())
	t.line("")
	for _, g := range resp.GetGroups() {
		t.line("%s", poolLine(g, resp))
	}
	spareLines(t, resp)
	resumeLines(t, resp.GetResumeSupport())
	t.line("%s; leader %s", votersText(resp.GetQuorum()), cmp.Or(resp.GetLeaderId(), "none"))
	t.line("nodes: %d of %d reachable on %s, version %s (details: -o wide)", len(reachable), len(resp.GetMembers()),
		describe.Count(len(describe.Hosts(resp)), "host"), strings.Join(slices.Compact(versions), " and "))
	if fleet := resp.GetFleet(); fleet != nil {
		t.line("fleet.yaml: revision %d", fleet.GetRevision())
	}
	replicaLines(t, slices.DeleteFunc(slices.Clone(resp.GetReplicas()), func(r *pb.ReplicaLag) bool {
		// Without a leader, all replicas lag. That is a problem already, and so is an unreachable
		// one.
		explained := resp.GetLeaderId() == "" || !reachable[r.GetNodeId()]
		return !describe.NotableLag(r) || explained && r.GetOffSiteZone() == ""
	}))
}

func poolLine(g *pb.Group, resp *pb.StatusResponse) string {
	state := describe.Group(g, resp.GetPrimaries(), resp.GetDrains())
	line := fmt.Sprintf("%s: %s; primary %s",
		g.GetName(), describe.NewPool(g, resp).Summary(), cmp.Or(state.Holder, "none"))
	if state.Phase != describe.Serving {
		line += " (" + state.Phase + ")"
	}
	if state.Automatic != "on" {
		line += "; automatic failover is " + state.Automatic
	}
	if state.Reason != "" {
		line += ": " + state.Reason
	}
	return line
}

// serversTable shows the load by model, and then by host.
func serversTable(t table, resp *pb.StatusResponse) {
	t.head("GROUP", "HOST", "SERVER", "STATE", "RUNNING", "WAITING", "SHARE", "LOADED", "UP", prose("REASON"))
	for _, g := range resp.GetGroups() {
		pool := describe.NewPool(g, resp)
		listed, healthy := describe.SplitServers(pool, resp)
		if t.wide {
			listed = pool.Servers
			healthy = nil
		}
		healthyRows(t, g.GetName(), healthy)
		for _, s := range listed {
			running, waiting := "", ""
			if s.Load != nil {
				running = fmt.Sprint(s.Load.GetRunning())
				waiting = fmt.Sprint(s.Load.GetWaiting())
			}
			t.row(
				g.GetName(), s.Host, s.Name, s.Status, running, waiting, s.Share, modelText(s.GetModel()),
				describe.Up(s.Uptime), prose(s.Why),
			)
		}
	}
}

// healthyRows shows one line for the servers that have the same state and model.
func healthyRows(t table, group string, servers []describe.Server) {
	for len(servers) > 0 {
		first := servers[0]
		hosts := map[string]bool{}
		n := len(servers)
		var running, waiting uint64
		servers = slices.DeleteFunc(servers, func(s describe.Server) bool {
			same := s.Status == first.Status && modelText(s.GetModel()) == modelText(first.GetModel())
			if same {
				hosts[s.Host] = true
				running += uint64(s.Load.GetRunning())
				waiting += uint64(s.Load.GetWaiting())
			}
			return same
		})
		host := first.Host
		name := first.Name
		if len(hosts) > 1 {
			host = describe.Count(len(hosts), "host")
		}
		n -= len(servers)
		if n > 1 {
			name = describe.Count(n, "server")
		}
		t.row(group, host, name, first.Status, running, waiting, "-", modelText(first.GetModel()), "", prose(""))
	}
}
