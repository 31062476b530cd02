// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"maps"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// admission decides whether this node takes part in Raft. A node without data
// does only once it is known that nobody relies on what it may have had: a voter
// whose disk was emptied would vote again in a term in which it has voted, and a
// majority may have counted on entries that it no longer has. So a cluster must
// have taken it in, or it must begin one with others that have no data either.
type admission struct {
	// mu guards all below.
	mu sync.Mutex
	// admitted never goes back.
	admitted bool
	// emptyFounders are other nodes that want to begin a cluster and said, when this
	// process asked them, that they have no data.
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

// noteEmptyFounder notes an empty node and reports whether this admits us: whether all that
// are expected have been met.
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

// dropUnmet drops from known the nodes that do not count yet: a cluster is begun when
// every node knows every other, and then all must have been admitted.
func (a *admission) dropUnmet(known map[string]string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.admitted {
		maps.DeleteFunc(known, func(id, _ string) bool { return !a.emptyFounders[id] })
	}
}

// CheckSuspended refuses a request that acts on a suspended node.
func (d *Discovery) CheckSuspended() error {
	if why := d.Suspension(); why != "" {
		return status.Errorf(codes.Unavailable, "node %s is %s", d.cfg.NodeID, why)
	}
	return nil
}

// CheckAdmitted refuses a Raft request to a node that has no data and that no cluster has admitted.
func (d *Discovery) CheckAdmitted() error {
	if d.admission.isAdmitted() {
		return nil
	}
	return status.Errorf(codes.Unavailable, "node %s has no data and has not been admitted to a cluster yet",
		d.cfg.NodeID)
}
