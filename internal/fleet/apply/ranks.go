// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A server across hosts is known by the node of its head, whose files have the commands of all ranks.
// So an install on the head's host restarts it once, and one on a worker's host does not.

// headOf returns the ID of the node whose server a node is a part of. That is mostly its own.
func (r *Run) headOf(nodeID string) string {
	for _, h := range r.allHosts() {
		for _, installed := range h.installed.ServerConfigs() {
			if installed.NodeID == nodeID && installed.Head != "" {
				return installed.Head
			}
		}
	}
	return nodeID
}

// headsOf is headOf for each of some nodes.
func (r *Run) headsOf(nodeIDs []string) (heads []string) {
	for _, id := range nodeIDs {
		heads = append(heads, r.headOf(id))
	}
	return heads
}

// hostsOfRanks returns the hosts that have a rank of a node's server, or nil if it has no ranks.
func (r *Run) hostsOfRanks(head string) (hosts []*host) {
	isRank := func(s provision.ServerConfig) bool { return s.Head == head || s.NodeID == head && len(s.Workers) > 0 }
	for _, h := range r.allHosts() {
		files := h.installed
		if !h.isInstalled() {
			files = h.wanted
		}
		if slices.ContainsFunc(files.ServerConfigs(), isRank) {
			hosts = append(hosts, h)
		}
	}
	return hosts
}

// changedSets returns the heads whose workers on a host get another command or other variables. Such
// a worker's unit restarts if its sandbox has to change.
func (h *host) changedSets() (heads []string) {
	for _, installed := range h.installed.ServerConfigs() {
		if installed.Head != "" && !installed.StartsLike(h.wanted.ServerConfig(installed.Dir)) {
			heads = append(heads, installed.Head)
		}
	}
	return heads
}

// workersFirst returns the hosts with the workers of each server right before its head. The head then
// finds them ready, and one server is whole again before the next is touched.
func (r *Run) workersFirst(hosts []provision.Host) (ordered []provision.Host) {
	visited := map[string]bool{}
	var place func(next provision.Host)
	place = func(next provision.Host) {
		if visited[next.ID] {
			return
		}
		visited[next.ID] = true
		for _, other := range hosts {
			if r.worksFor(other, next) {
				place(other)
			}
		}
		ordered = append(ordered, next)
	}
	for _, next := range hosts {
		for _, other := range hosts {
			if r.worksFor(next, other) {
				place(other)
			}
		}
		place(next)
	}
	return ordered
}

// worksFor reports whether the file gives a host a worker whose head is on another.
func (r *Run) worksFor(worker, head provision.Host) bool {
	return slices.ContainsFunc(r.host(worker.ID).wanted.ServerConfigs(), func(s provision.ServerConfig) bool {
		return slices.Contains(r.Plan.Nodes(head), s.Head)
	})
}

// ranksAreLoading reports whether the ranks of a server run, and have not opened its port yet. No
// install has waited for that if the head's host came first.
func ranksAreLoading(status *pb.StatusResponse, server *pb.Instance) bool {
	return server.GetState() == pb.InstanceState_INSTANCE_STATE_DOWN &&
		slices.ContainsFunc(status.GetUptimes(), func(uptime *pb.ServerUptime) bool {
			hasRanks := len(uptime.GetWorkerNodeIds()) > 0
			return uptime.GetNodeId() == server.GetNodeId() && hasRanks && uptime.GetUptimeMs() > 0
		})
}
