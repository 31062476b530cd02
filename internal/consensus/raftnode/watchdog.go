// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/timeralign"
)

// Watchdog returns the error of Config.Stalled when a log write, or the state machine, makes
// no progress for Profile.Stall. transferStuck is how long Raft has refused writes for a leadership transfer.
func (n *Node) Watchdog(ctx context.Context, transferStuck func() time.Duration) error {
	if n.cfg.IgnoreStalls {
		<-ctx.Done()
		return nil
	}
	var log, apply, transfer repeated
	interval := n.cfg.Profile.Heartbeat / 3
	return apart(ctx, interval, func() error {
		if !n.stoodStill(interval + timeralign.Step) { // else a write need not be slow that seems to be
			n.reportSlow()
		}
		if d := n.logs.Stalled(); log.seen(d > n.cfg.Profile.Stall) {
			return n.cfg.Stalled("a Raft log write", d)
		}
		if d := n.applier.stalled(); apply.seen(d > n.applyStall()) {
			return n.cfg.Stalled("the state machine", d)
		}
		// raft#696: it would refuse every write for as long as it leads.
		if d := transferStuck(); transfer.seen(d > max(n.cfg.Profile.Stall, 2*n.cfg.Profile.Heartbeat)) {
			return n.cfg.Stalled("a Raft leadership transfer", d)
		}
		return nil
	})
}

// apart calls look until it returns an error or ctx ends, and leaves at least interval
// between two calls. A ticker does not: after this process has stood still it makes up for
// a tick, and the next one may be due at once.
func apart(ctx context.Context, interval time.Duration, look func() error) error {
	for retry.Sleep(ctx, timeralign.After(interval, timeralign.Step)) == nil {
		if err := look(); err != nil {
			return err
		}
	}
	return nil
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
	d := n.logs.Stalled()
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

// Delays counts the slow log writes and the pauses of this process that Watchdog has seen.
func (n *Node) Delays() (slowWrites, pauses uint64) {
	return n.slow.count.Load(), n.standstills.count.Load()
}
