// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
)

// nodeID returns the ID of the node that the machine has, whatever the file calls it, or "".
func (h *host) nodeID() string { return cmp.Or(h.installed.NodeID(), h.facts["node"]) }

// isMachineOf reports whether ssh has reached the same machine for both hosts.
func (h *host) isMachineOf(other *host) bool {
	return h.facts["machine"] != "" && h.facts["machine"] == other.facts["machine"]
}

// spareListedMachines treats a leaving host as empty if its address leads to a machine that the
// file lists, or to one with another node. No step then touches that machine in its name.
func (r *Run) spareListedMachines() {
	for _, h := range r.leaving {
		hasOtherNode := h.nodeID() != "" && h.nodeID() != h.ID
		if hasOtherNode || slices.ContainsFunc(r.hosts, h.isMachineOf) {
			h.installed = nil
			h.facts = nil
		}
	}
}

// checkIdentities refuses a machine that is listed twice, or under another name than that of its
// working node. A machine whose node is dead, as after a change of its address, joins as a new one.
func (r *Run) checkIdentities() error {
	var errs []error
	for i, h := range r.hosts {
		if first := slices.IndexFunc(r.hosts[:i], h.isMachineOf); first >= 0 {
			errs = append(errs, fmt.Errorf("%s and %s are the same machine", r.hosts[first].Address, h.Address))
			continue
		}
		id := h.nodeID()
		if id == "" || id == h.ID {
			continue
		}
		former := r.host(id)
		hasLeftFile := former != nil && !former.inFile()
		isDead := !h.hasClusterData() || r.connected() && !findMember(r.status, id).GetReachable()
		if hasLeftFile && isDead {
			h.markLeftover()
			continue
		}
		// Without a node or its data, as on a wiped clone, the install only replaces a configuration.
		if !h.running() && h.facts["node"] == "" {
			continue
		}
		errs = append(errs, fmt.Errorf("%s is the machine of the node %s", h.Address, id))
	}
	if errs == nil {
		return nil
	}
	return Error{
		Cause: errors.Join(errs...),
		Advice: "nothing was done: list each machine once, by its node's name; " +
			"to rename a host, remove it with one apply, and add it with the next",
	}
}

// mustRefound reports whether no host has a cluster's data, and the hosts have changed since the
// first run. That run has failed, or all disks are lost.
func (r *Run) mustRefound() bool {
	return r.Plan.FoundersChanged() && r.Unreachable() == nil &&
		!slices.ContainsFunc(r.allHosts(), (*host).hasClusterData)
}

// refound plans a new cluster of the hosts in the file. Their nodes, which wait for the hosts of
// the first run, are set aside.
func (r *Run) refound() (err error) {
	r.Starts = true
	if err := r.Plan.Refound(); err != nil {
		return err
	}
	for _, h := range r.hosts {
		h.wanted, err = r.Plan.HostFiles(h.Host)
		if err != nil {
			return err
		}
		h.markLeftover()
	}
	for _, h := range r.leaving {
		h.markLeftover()
	}
	return nil
}

// markLeftover plans to set the host's node aside, if it has one. Other steps see an empty host.
func (h *host) markLeftover() {
	h.leftover = h.nodeID()
	h.installed = nil
	for _, fact := range []string{"node", "member", "active", "busy"} {
		delete(h.facts, fact)
	}
}

// clearSteps returns the steps that set the leftover nodes aside.
func (r *Run) clearSteps() (steps []Step) {
	for _, h := range r.allHosts() {
		if h.leftover == "" {
			continue
		}
		steps = append(steps, Step{
			Action:         actionClear,
			Target:         h.Address,
			Summary:        "set the unused node " + h.leftover + " aside",
			needsNoCluster: true,
			do:             func(ctx context.Context) error { return h.change(ctx, r.report, setAsideScript, nil) },
		})
	}
	return steps
}
