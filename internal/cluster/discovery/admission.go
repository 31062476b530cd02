// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"maps"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// admission decides whether this node takes part in Raft. A node without data may be a voter whose
// disk was emptied. It would vote twice in a term, and a quorum may have relied on entries that it
// no longer has. So a cluster must admit it first, or it must bootstrap one with other nodes that
// have no data either.
type admission struct {
	// mu guards the fields below.
	mu sync.Mutex
	// admitted is never cleared.
	admitted bool
	// emptyFounders are the other founders that have told this process that they have no data.
	emptyFounders map[string]bool
}

func (a *admission) isAdmitted() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.admitted
}

func (a *admission) admit() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.admitted = true
}

// noteEmptyFounder records a founder without data. It reports whether that was the last of the
// expected ones, which admits this node. expect is --bootstrap-expect: it counts this node too, and
// is 0 if this node is no founder.
func (a *admission) noteEmptyFounder(id string, expect int) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.admitted || expect == 0 || len(a.emptyFounders) >= expect {
		return false
	}
	if a.emptyFounders == nil {
		a.emptyFounders = map[string]bool{}
	}
	a.emptyFounders[id] = true
	a.admitted = len(a.emptyFounders)+1 >= expect
	return a.admitted
}

// dropUnmet limits the addresses in a Hello response, until this node is admitted, to the founders
// that have told it that they have no data. The cluster is bootstrapped once every founder lists
// every other, so this ensures that all founders are admitted by then.
func (a *admission) dropUnmet(known map[string]string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.admitted {
		maps.DeleteFunc(known, func(id, _ string) bool { return !a.emptyFounders[id] })
	}
}

// CheckAdmitted refuses a Raft request to a node that has no data and that no cluster has admitted.
func (d *Discovery) CheckAdmitted() error {
	if d.admission.isAdmitted() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "node %s has no data and has not been admitted to a cluster yet",
		d.cfg.NodeID)
}
