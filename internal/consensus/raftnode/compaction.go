// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// compactInterval is how often the size of the log is looked at.
	compactInterval = time.Second
	// patientLogs is how many times as large the log may get while a snapshot is sent.
	patientLogs = 4
)

// Compact bounds the log in bytes, until ctx ends: it would take the disk, and the next
// start would read all of it. Raft counts entries alone. A small or full disk lowers the bound.
func (n *Node) Compact(ctx context.Context) error {
	space := n.cfg.Dir.Space
	for retry.SleepOrWake(ctx, clock.InAligned(compactInterval), space.LogTooLarge()) == nil {
		n.cfg.Dir.CheckPresent()
		if index := n.refusedEntry.Swap(0); index > 0 {
			if err := n.CompactTo(index); err != nil && ctx.Err() == nil {
				n.log.Warn("cannot compact the log for a peer that needs a snapshot", "error", err)
			}
		}
		limit := n.cfg.Snapshot.LogBytes
		if n.sendsSnapshot() {
			// Who gets it goes on with the log after it: without that it would need
			// another one, and so on.
			limit *= patientLogs
		}
		fits := space.LogLimit()
		if n.logs.Bytes() <= min(limit, fits) {
			continue
		}
		keep := min(n.cfg.Snapshot.LogBytes, fits) / 2
		if err := n.CompactTo(n.logs.Below(keep)); err != nil && ctx.Err() == nil {
			n.log.Warn("log compaction failed", "bytes", n.logs.Bytes(), "error", err)
		}
	}
	return nil
}

// CompactTo takes a snapshot and removes the log up to an index, as Raft does: nothing that the
// snapshot does not have.
func (n *Node) CompactTo(index uint64) error {
	if err := n.Raft.Snapshot().Error(); err != nil && !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return fmt.Errorf("take a snapshot: %w", err)
	}
	snapshots, err := n.cfg.Dir.Snapshots.List()
	if err != nil || len(snapshots) == 0 {
		return err
	}
	first, err := n.logs.FirstIndex()
	if err != nil {
		return err
	}
	// The newest snapshot may have been received and not be in the state yet.
	last := min(snapshots[0].Index, index, n.Raft.AppliedIndex())
	if first == 0 || last < first {
		return nil
	}
	n.log.Info("compacting the log", "from", first, "to", last, "bytes", n.logs.Bytes())
	return n.logs.DeleteRange(first, last)
}
