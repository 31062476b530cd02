// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/aligned"
)

// StalledError ends a node whose disk or state machine hangs. The process must
// exit: the stuck call cannot be taken back, and raft would go on as leader
// (hashicorp/raft#503, #666).
type StalledError struct {
	// What hangs and for how long.
	What string
	For  time.Duration
}

func (e *StalledError) Error() string {
	return fmt.Sprintf("%s has been stalled for %v: the process must exit so that another node can lead; check the disk", e.What, e.For.Round(time.Millisecond))
}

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
	asOf, known := n.reads.Shown()
	return known && n.cfg.Clock.Now().Sub(asOf) < staleLeases*n.cfg.Profile.Lease
}

// reasonStalled is why this node's instances are no candidates.
const reasonStalled = "a Raft log write is stalled on its node"

// watchdog returns a *StalledError when a log write, or the state machine, makes
// no progress for Profile.Stall.
func (n *Node) watchdog(ctx context.Context) error {
	if n.cfg.Faults.WatchdogOff {
		<-ctx.Done()
		return nil
	}
	var log, apply, transfer repeated
	interval := n.cfg.Profile.Heartbeat / 3
	return apart(ctx, interval, func() error {
		if !n.stoodStill(interval + aligned.Step) { // else a write need not be slow that seems to be
			n.reportSlow()
		}
		if d := n.dir.Log.Stalled(); log.seen(d > n.cfg.Profile.Stall) {
			return &StalledError{What: "a Raft log write", For: d}
		}
		if d := n.consensus.ApplyStalled(); apply.seen(d > n.applyStall()) {
			return &StalledError{What: "the state machine", For: d}
		}
		// raft#696: it would refuse every write for as long as it leads.
		if d := n.batcher.TransferStuck(); transfer.seen(d > max(n.cfg.Profile.Stall, 2*n.cfg.Profile.Heartbeat)) {
			return &StalledError{What: "a Raft leadership transfer", For: d}
		}
		return nil
	})
}

// apart calls look until it returns an error or ctx ends, and leaves at least interval
// between two calls. A ticker does not: after this process has stood still it makes up for
// a tick, and the next one may be due at once.
func apart(ctx context.Context, interval time.Duration, look func() error) error {
	timer := time.NewTimer(aligned.After(interval, aligned.Step))
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		}
		if err := look(); err != nil {
			return err
		}
		timer.Reset(aligned.After(interval, aligned.Step))
	}
}

// repeated is something that counts when two looks in a row have seen it. Seen
// once it may be this process that stood still (SIGSTOP, suspend): what was running
// then ends before the next look.
type repeated struct{ before bool }

func (r *repeated) seen(now bool) bool {
	twice := now && r.before
	r.before = now
	return twice
}

// reportSlow says once per slow write why this node stops leading, and counts it.
func (n *Node) reportSlow() {
	d := n.dir.Log.Stalled()
	if d < n.cfg.Profile.Heartbeat {
		n.slow.now = false
		return
	}
	if !n.slow.now {
		n.slow.now = true
		n.slow.count.Add(1)
		n.log.Warn("slow Raft log write: this node sends no heartbeats until the write completes, so that another node can become leader", "duration", d.Round(time.Millisecond))
	}
}

// applyStall is longer than the log's: entries may wait for the flush of a large
// state. The restore of a snapshot is not counted.
func (n *Node) applyStall() time.Duration { return 2 * n.cfg.Profile.Stall }

// fence gives up what this node holds before its process ends with something that
// hangs: the model server beside it would serve on. It is bounded; what cannot be
// demoted by then is left to the lease.
func (n *Node) fence(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*n.cfg.Profile.FenceMargin+time.Second)
	defer cancel()
	atOnce := func(string) time.Duration { return 0 } // the state may hang, too: it is not read
	n.handOff(ctx, atOnce, "the Raft log disk is stalled")
}
