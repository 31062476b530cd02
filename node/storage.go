// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
)

// slowDisk is the latency of log writes from which a disk counts as slow.
func (n *Node) slowDisk() time.Duration { return n.cfg.Profile.Heartbeat / 2 }

func (n *Node) diskTrouble() bool {
	return !n.consensus.Serving() || n.dir.Log.Latency() >= n.slowDisk()
}

// storageProblems names the trouble with the disk, and the leases that depend on failsafe renewals.
func (n *Node) storageProblems() (problems []problem.Problem) {
	var self problem.Subject
	if err := n.storageFailure(); err != nil {
		problems = append(problems, problem.New(diskFailure(err), self,
			"its storage has failed, so it does not vote until %s: %v", rejoinsWhen(err), err))
	} else if err := n.dir.Retry.Failure(); err != nil {
		problems = append(problems, problem.New(diskFailure(err), self,
			"writes to its data directory fail and are being retried (%v)", err).
			Fix("%s", cmp.Or(fsutil.Remedy(err), "check the disk")))
	} else if d := n.dir.Log.Latency(); d >= n.slowDisk() && !n.consensus.StorageDown() {
		problems = append(problems, problem.New(problem.DiskSlow, self,
			"its disk is slow: Raft log writes take %v", d.Round(10*time.Millisecond)).
			Fix("check what else uses the disk"))
	} else if !n.consensus.Serving() {
		problems = append(problems, problem.New(problem.DiskStalled, self,
			"a write to its data directory is stalled").Fix("check the disk"))
	}
	if n.consensus.FollowerOnly() {
		problems = append(problems, problem.New(problem.NodeCannotLead, self,
			"it cannot be the leader after a stuck leadership transfer").Fix("restart it"))
	}
	for _, group := range slices.Sorted(maps.Keys(n.holders)) {
		if n.holders[group].Status().Failsafe {
			problems = append(problems, problem.New(problem.LeaseFailsafe, problem.Server(group, n.cfg.NodeID),
				"its lease of group %s depends on failsafe renewals, which end if any voter stops responding", group).
				Fix("check the disks"))
		}
	}
	return problems
}

// diskFailure returns the code for a failed write.
func diskFailure(err error) problem.Code {
	if fsutil.IsFull(err) {
		return problem.DiskFull
	}
	return problem.DiskFailed
}

// checkServesAPI sends clients to another node if this one was removed or its storage is down.
func (n *Node) checkServesAPI() error {
	if n.consensus.StorageDown() {
		return hastate.ToStatus(fmt.Errorf("the storage of node %s is stalled or has failed: %w",
			n.cfg.NodeID, &hastate.NotLeaderError{}))
	}
	return n.discovery.CheckMember()
}

// awaitStorage lets a slow write finish before the node closes. It returns a *StalledError if one
// does not.
func (n *Node) awaitStorage(ctx context.Context) (err error) {
	retry.PollFor(ctx, 2*n.cfg.Profile.Stall, n.cfg.Profile.Commit, func() bool {
		if what, d := n.consensus.StorageStall(); what != "" {
			err = &StalledError{What: what, For: d}
		}
		return err != nil || n.consensus.Serving() || n.storageFailure() != nil
	})
	return err
}
