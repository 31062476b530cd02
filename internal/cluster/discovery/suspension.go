// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// conflict is a claim that this process must not act under its node ID: another process has the
// ID, or the data directory is older than what the node has acknowledged.
type conflict struct {
	// at is the endpoint that made the claim.
	at     endpoint
	reason string
}

// Suspended reports whether this node must take no part in Raft: see Suspension.
func (d *Discovery) Suspended() bool { return d.conflict.Load() != nil || d.cfg.Generation.Removed() }

// Suspension says why this node takes no part in Raft, empty if it does. A node with data does
// not exit over a conflict, since the claim may be wrong or pass. It must not vote either.
func (d *Discovery) Suspension() string {
	if d.cfg.Generation.Removed() {
		return "suspended, with its data kept: " + removedAdvice
	}
	return d.Conflict()
}

// Conflict is Suspension for a conflict over this node's ID alone.
func (d *Discovery) Conflict() string {
	if claim := d.conflict.Load(); claim != nil {
		return fmt.Sprintf("suspended, with its data kept, for as long as %s reports: %s", claim.at, claim.reason)
	}
	return ""
}

// setConflict suspends this node for a claim, or resumes it if claim is nil.
func (d *Discovery) setConflict(claim *conflict) {
	before := d.conflict.Swap(claim)
	switch {
	case claim != nil && before == nil:
		d.log.Error("node ID conflict: this node stops voting and serving until it is resolved, and keeps its data",
			"reported_by", claim.at.String(),
			"reason", claim.reason)
	case claim == nil && before != nil:
		d.log.Info("node ID conflict resolved: this node resumes voting and serving")
	}
}

// CheckSuspended refuses a request that acts on a suspended node.
func (d *Discovery) CheckSuspended() error {
	if why := d.Suspension(); why != "" {
		return status.Errorf(codes.Unavailable, "node %s is %s", d.cfg.NodeID, why)
	}
	return nil
}

// conflictIn returns the claim in a response that this process must not act under its ID.
func (d *Discovery) conflictIn(resp response) *conflict {
	switch {
	case status.Code(resp.err) == codes.AlreadyExists:
		return &conflict{at: resp.endpoint, reason: remoteText(resp.err)}
	case resp.err == nil && resp.hello.GetNodeId() == d.cfg.NodeID && resp.hello.GetBootId() != d.bootID:
		return &conflict{
			at: resp.endpoint,
			reason: fmt.Sprintf(
				"node id %q is in use by a running node at %s: give this one its own id, or stop the other",
				d.cfg.NodeID, resp.address,
			),
		}
	}
	return nil
}
