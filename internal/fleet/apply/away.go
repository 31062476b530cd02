// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/status/revision"
)

// A host is away if it is unreachable or drained. A drained host that ssh reaches gets its files like
// any other, but its servers stay stopped.

var errDrainedNode = errors.New("it is drained, and its only node is stopped")

// drained reports whether the host keeps its model servers stopped.
func (h *host) drained() bool { return h.facts["drained"] != "" }

// runningNodes returns the IDs of a host's nodes, without those that a drain keeps stopped.
func (r *Run) runningNodes(h *host) []string {
	if h.drained() {
		return []string{h.ID}
	}
	return r.Plan.Nodes(h.Host)
}

// skipDrainedNodes treats a drained host as unreachable if its own node has a model server.
func (r *Run) skipDrainedNodes() {
	for _, h := range r.hosts {
		if h.facts["drained"] == "node" {
			h.inspectErr = errDrainedNode
		}
	}
}

// isDrained reports whether the host, or the cluster, has the mark of a drain.
func (r *Run) isDrained(h *host) bool {
	_, marked := r.drained[h.ID]
	return marked || h.drained()
}

// countUnavailable returns how many of a group's servers are broken or drained. Right after a drain,
// status may still show its servers as ready.
func (r *Run) countUnavailable(group string) int {
	ready, broken := serversOfGroup(r.status, group)
	count := len(broken)
	for _, h := range r.hosts {
		for _, id := range ready {
			if h.drained() && r.needs(findMember(r.status, id), h) {
				count++
			}
		}
	}
	return count
}

// Missing is Unreachable without the drained hosts, which are away on purpose.
func (r *Run) Missing() error {
	return unreachableError(slices.DeleteFunc(slices.Clone(r.hosts), r.isDrained))
}

// isOff reports whether neither ssh nor the cluster reaches a host.
func (r *Run) isOff(h *host) bool {
	return h.unreachable() && r.status != nil && !findMember(r.status, h.ID).GetReachable()
}

// checkReplacementsRun returns an error if a host that is away has yet to start a new server. That may
// be the replacement of one that is about to be removed.
func (r *Run) checkReplacementsRun() error {
	for _, h := range r.hosts {
		isNew := func(id string) bool { return findMember(r.status, id) == nil }
		switch {
		case !slices.ContainsFunc(r.Plan.Nodes(h.Host), isNew):
		case h.drained():
			return Error{
				Cause:  fmt.Errorf("%s is drained, so its new servers have not started", h.Address),
				Advice: "run 'hactl host resume " + h.Address + "', and then apply again",
			}
		case h.unreachable():
			return unreachableError([]*host{h})
		}
	}
	return nil
}

// serverDigests returns a host's part of revision.Revision.Servers.
func serverDigests(files provision.Files) map[string]string {
	digests := map[string]string{}
	for _, s := range files.ServerConfigs() {
		parts := map[string]string{
			"group": s.Group, "command": strings.Join(s.Command, "\n"), "env": s.Env, "version": s.Version,
		}
		for _, worker := range s.Workers {
			parts["worker "+worker.NodeID] = strings.Join(worker.Command, "\n")
		}
		digests[s.NodeID] = revision.Digest(parts)
	}
	return digests
}

// noteOldFiles records which servers each host has, and which nodes will return with old files. Those
// read that from the cluster, and leave to others what they might get wrong. next has its Pending.
func (r *Run) noteOldFiles(next *revision.Revision) {
	next.Servers = map[string]map[string]string{}
	for _, h := range r.hosts {
		wanted := serverDigests(h.wanted)
		has := wanted
		pending := slices.Contains(next.Pending, h.ID)
		switch recorded, known := r.recorded.Servers[h.ID]; {
		case pending && h.isInstalled():
			has = serverDigests(h.installed)
		case pending && known:
			has = recorded
		}
		next.Servers[h.ID] = has

		// A host that runs and only waits for its turn is as current as the others.
		if !pending || !r.isOff(h) && !slices.Contains(r.recorded.OldFiles, h.ID) {
			continue
		}
		next.OldFiles = append(next.OldFiles, h.ID)
		for _, id := range slices.Sorted(maps.Keys(has)) {
			if id != h.ID {
				next.OldFiles = append(next.OldFiles, id)
			}
			if has[id] != wanted[id] {
				next.OldServers = append(next.OldServers, id)
			}
		}
	}
}

// resumeAdvice returns the remedy for a reload that was refused because its requests could not move
// to a drained host. For any other failure of a step, it returns "".
func (r *Run) resumeAdvice(step *Step, err error) string {
	// The node's error arrives only as the output of a script. See proxy.Gate.Quiesce.
	if !strings.Contains(err.Error(), "did not finish or move to another server") {
		return ""
	}
	for _, h := range r.hosts {
		if h != step.host && r.isDrained(h) && len(h.wanted.ServerConfigs()) > 0 {
			return fmt.Sprintf("requests cannot move to %s while it is drained: run 'hactl host resume %[1]s' "+
				"or wait for a quieter moment, and run apply again: it continues from here", h.Address)
		}
	}
	return ""
}

// reportAway says what the operator has to do about the drained hosts.
func (r *Run) reportAway() {
	for _, h := range r.hosts {
		switch {
		case !r.isDrained(h):
		case h.unreachable():
			r.report(fmt.Sprintf("warning: %s is drained and was left out: run apply again when it is back", h.Address))
		default:
			r.report(
				fmt.Sprintf("%s is drained, so its servers stay stopped until 'hactl host resume %[1]s'", h.Address),
			)
		}
	}
}

// forceRestart returns the flag with which "hanode install" restarts a server whose node objects, if
// the run is forced.
func (r *Run) forceRestart() []string {
	if r.Force {
		return []string{"--force-restart"}
	}
	return nil
}
