// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/snapshot"
)

// beginStream flushes the state and begins to read it, for the snapshot store.
func (d *Dir) beginStream() (snapshot.Stream, error) { return d.StreamOf(d.State) }

// StreamOf starts reading a state. The stream fails before it makes the state file fill the disk.
func (d *Dir) StreamOf(m *fsm.Machine) (snapshot.Stream, error) {
	s, err := m.BeginStream()
	if err != nil {
		return snapshot.Stream{}, err
	}
	begun := d.stateBytes()
	s.Room = func() error {
		if d.stateBytes() <= begun {
			return nil
		}
		return d.spare()
	}
	return snapshot.Stream{
		Index:     s.Index,
		Term:      s.Term,
		Revision:  s.Revision,
		Size:      s.Size,
		ClusterID: s.ClusterID,
		Body:      s,
	}, nil
}

// stateBytes is how large the state file is, 0 if it does not say.
func (d *Dir) stateBytes() int64 {
	info, err := os.Stat(filepath.Join(d.cfg.Path, StateFile))
	if err != nil {
		return 0
	}
	return info.Size()
}

// refusedSnapshot is the space that a snapshot needed, and the index that the state had then.
type refusedSnapshot struct {
	bytes   int64
	applied uint64
}

// roomForSnapshot is Room, and remembers a refusal.
func (d *Dir) roomForSnapshot(bytes int64) error {
	err := d.Room(bytes)
	if !errors.Is(err, hastate.ErrPrecondition) {
		d.refused.Store(nil)
		return err
	}
	applied, _ := d.State.Applied()
	d.refused.Store(&refusedSnapshot{bytes: bytes, applied: applied})
	return err
}

// NeededToCatchUp returns the free space that a snapshot needs, if this node is stuck without it.
func (d *Dir) NeededToCatchUp() (bytes int64, isStuck bool) {
	refused := d.refused.Load()
	if refused == nil {
		return 0, false
	}
	applied, _ := d.State.Applied()
	return refused.bytes, applied == refused.applied
}

// finishRestore completes the restore of a received snapshot that a crash
// interrupted. Raft takes a snapshot on disk as applied without asking the state
// machine, so this must be done before Raft starts.
func (d *Dir) finishRestore() error {
	id, header, ok := d.Snapshots.Pending()
	if !ok {
		return nil
	}
	// Terms rise along a log: a state of an earlier term is not what the snapshot ends with, but a
	// restore that the cluster did not take over.
	if applied, term := d.State.Applied(); applied < header.GetIndex() || term < header.GetTerm() {
		d.log.Info("finishing the restore of a snapshot", "index", header.GetIndex())
		_, rc, err := d.Snapshots.Open(id)
		if err != nil {
			return err
		}
		if err := d.State.Restore(rc); err != nil {
			return errors.Join(fmt.Errorf("finish the restore of a snapshot: %w", err), rc.Close())
		}
	}
	return d.Snapshots.Restored(header.GetIndex())
}

// noteState takes a snapshot of the state as it was found: it costs one small file. Raft reads
// and applies again all entries behind the newest one, which can be half a gigabyte.
func (d *Dir) noteState() error {
	index, term := d.State.Applied()
	kept, err := d.Snapshots.List()
	if err != nil || len(kept) > 0 && kept[0].Index >= index {
		return err
	}
	var entry raft.Log
	err = d.Log.GetLog(index, &entry)
	if errors.Is(err, raft.ErrLogNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read log entry %d: %w", index, err)
	}
	if entry.Term != term {
		// A received state goes further than the log that was kept: that may have entries there
		// which were never committed.
		return nil
	}
	configuration, at := d.State.Configuration()
	if len(configuration.Servers) == 0 {
		return nil // It is in the log alone.
	}
	sink, err := d.Snapshots.Create(raft.SnapshotVersionMax, index, entry.Term, configuration, at, nil)
	if err != nil {
		return err
	}
	live, isLive := sink.(interface{ Live(index uint64) error })
	if !isLive {
		return errors.Join(errors.New("the snapshot store does not support live snapshots"), sink.Cancel())
	}
	if err := live.Live(index); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}
