// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/snapshot"
	"github.com/hastate/hastate/transport"
)

// applier is the state machine as raft has it: one whose running call shows, for
// the watchdog, and that keeps no file of a snapshot that it has taken over.
type applier struct {
	*fsm.Machine
	snapshots *snapshot.Store
	clock     clock.Clock
	// since is when the running ApplyBatch began, 0 if none runs.
	since atomic.Int64
	// committed lets the followers know of a commit.
	committed func(index uint64, haste transport.Haste)
	id        raft.ServerID
	// promotedAt: see Node.PromotedAt.
	promotedAt atomic.Int64
}

// ApplyBatch applies log entries.
func (m *applier) ApplyBatch(logs []*raft.Log) []any {
	m.since.Store(int64(m.clock.Now()))
	defer m.since.Store(0)
	changed := m.Changed()
	revision := m.Revision()
	m.notePromotion(logs)
	results := m.Machine.ApplyBatch(logs)
	last := logs[len(logs)-1]
	haste := transport.Soon
	select {
	case <-changed:
		// A group, an instance or a member: a node that is to take over, or clients that look
		// for the primary, wait for it elsewhere.
		haste = transport.AtOnce
	default:
	}
	if m.Revision() == revision && last.Type == raft.LogCommand { // leases were renewed, at most
		haste = transport.InPassing
	}
	m.committed(last.Index, haste)
	return results
}

// stalled is how long the running ApplyBatch has taken, 0 if none runs.
func (m *applier) stalled() time.Duration {
	since := clock.Instant(m.since.Load())
	if since == 0 {
		return 0 // without reading the clock, which is a system call
	}
	return m.clock.Now().Sub(since)
}

// Restore takes over a snapshot.
func (m *applier) Restore(rc io.ReadCloser) error {
	if err := m.Machine.Restore(rc); err != nil {
		return err
	}
	return m.snapshots.Restored(m.Flushed())
}
