// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// Ready says whether this node can serve the API, and why not.
func (n *Node) Ready() (bool, string) {
	if err := n.Diverged(); err != nil {
		return false, err.Error() + ": see 'hactl status'"
	}
	if n.storageFailure() != nil {
		return false, "storage has failed: see 'hactl status' or the log"
	}
	if why := n.discovery.Suspension(); why != "" {
		return false, why
	}
	if _, leader := n.Leader(); leader == "" {
		if why := n.discovery.JoinProblem(); why != "" {
			return false, why
		}
		return false, "no leader is known: wait for an election, or check that a quorum (majority) of the voters is up"
	}
	if !n.consensus.Serving() {
		return false, "the Raft log disk is stalled"
	}
	// raft's own index counts entries without a command too.
	applied := n.raft.AppliedIndex()
	if commit := n.raft.CommitIndex(); applied+readyLag < commit {
		return false, fmt.Sprintf("catching up: %d entries behind", commit-applied)
	}
	// Both indexes are of what has got here: a node that lacks a gigabyte of the log, or waits for
	// a snapshot, has applied all of that.
	if !n.shownNew() {
		return false, "catching up: this node has not confirmed that its state is as recent as the leader's"
	}
	return true, "ready"
}

// readyLag is how many entries a ready node may be behind its own commit index.
const readyLag = 1000

// staleLeases is how old the state may be, in leases, for watches to stay: longer than
// an election and a catch-up after a restart.
const staleLeases = 3

// inTouch says whether this node hears of what is committed: it leads, or has
// heard its leader within a lease, and no write to its log has hung for as long.
// Elections and slow disks are faster than that, so that watches do not wander
// during each. To hear a leader is not enough: entries may not get here, or a leader
// be none any more without knowing. So the state must also have been shown to be new.
func (n *Node) inTouch() bool {
	if !n.cfg.Faults.WatchdogOff && n.dir.Log.Stalled() >= n.cfg.Profile.Lease {
		return false
	}
	// One that has just started is given as long.
	if !n.shownNew() && n.cfg.Clock.Now().Sub(n.opened) >= staleLeases*n.cfg.Profile.Lease {
		return false
	}
	return n.raft.State() == raft.Leader || time.Since(n.raft.LastContact()) < n.cfg.Profile.Lease
}

// shownNew reports whether the state of this node was as new as the leader's a short while ago.
func (n *Node) shownNew() bool {
	asOf, known := n.reads.FreshAsOf()
	return known && n.cfg.Clock.Now().Sub(asOf) < staleLeases*n.cfg.Profile.Lease
}

// reasonStalled is why this node's instances are no candidates.
const reasonStalled = "a Raft log write is stalled on its node, or its storage has failed or diverged"
