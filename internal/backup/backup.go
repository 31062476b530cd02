// SPDX-License-Identifier: Apache-2.0

// Package backup writes the replicated state to an archive, and replaces the state of a cluster
// with one.
package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/snapshot"
)

// Config is what Archives works on.
type Config struct {
	NodeID  string
	Version string
	Dir     *datadir.Dir
	Raft    *raft.Raft
	// LeaderlessAfter is how long no leader must have been heard until a backup includes the
	// unapplied log.
	LeaderlessAfter time.Duration
	// NotLeader returns the error that redirects a restore to the leader.
	NotLeader func() error
	// CheckVoters, if set, refuses a state of a size for which a voter has no room.
	CheckVoters func(size int64) error
	Clock       clock.Clock
	Logger      *slog.Logger
}

// Archives saves and restores the whole state.
type Archives struct {
	Config
	// Restored, if set, is called after each restore.
	Restored func()
	// Restoring, if set, is called before each restore with the cluster that the archive is from.
	Restoring func(ctx context.Context, clusterID string)
	// restoring is held while an archive is stored aside and restored, or the state is copied: all
	// use the same files.
	restoring sync.Mutex
}

// Save writes an archive of the state as this node has applied it, and with the rest of its log
// while no leader is known: it may be all that is left of the cluster.
func (a *Archives) Save(ctx context.Context, w io.Writer) (err error) {
	m := a.Dir.State
	if a.hasMore() {
		a.restoring.Lock()
		defer a.restoring.Unlock()
		survivor, end, err := a.survivor()
		if err != nil {
			return err
		}
		defer func() {
			if err := end(); err != nil {
				a.Logger.Warn("cannot remove the temporary copy of the state", "error", err)
			}
		}()
		m = survivor
	}
	return a.write(m, newYieldingWriter(ctx, w, m.Applied))
}

// write writes an archive of a state.
func (a *Archives) write(m *fsm.Machine, w io.Writer) (err error) {
	summary := m.BackupSummary() // first, so that it claims no restore or purge that the archive lacks
	s, err := a.Dir.StreamOf(m)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.Body.Close()) }()
	header := snapshot.NewHeader(s, true, time.Now(), a.Version)
	header.Summary = summary
	// The level only rises, so reading it after the stream has begun never understates it.
	if level := m.FeatureLevel(); level > feature.Level1 {
		header.FeatureLevel = level
	}
	_, err = snapshot.WriteArchive(w, header, s.Body)
	return err
}

// restoreTimeout bounds the wait for raft to take an archive.
const restoreTimeout = 10 * time.Minute

// Restore replaces the state of the cluster by an archive. Later archives may follow it in r, whose
// purges and revocations are repeated, as the cluster's own are. All is stored aside and verified
// before raft sees any of it. Leader only, one at a time (ErrPrecondition).
func (a *Archives) Restore(ctx context.Context, r io.Reader) (records uint64, err error) {
	if a.Raft.State() != raft.Leader {
		return 0, a.NotLeader()
	}
	if !a.restoring.TryLock() {
		return 0, fmt.Errorf("%w: another restore is in progress: wait for it to finish", hastate.ErrPrecondition)
	}
	defer a.restoring.Unlock()
	path := a.Dir.File(datadir.UploadFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return 0, fmt.Errorf("write the archive to a temporary file: %w", err)
	}
	defer func() { err = errors.Join(err, f.Close(), os.Remove(path)) }()
	if _, err := io.Copy(&spacious{to: f, room: a.room}, r); err != nil {
		return 0, fmt.Errorf("write the archive to a temporary file: %w", err)
	}
	info, err := a.prepare(f)
	if err != nil {
		return 0, err
	}
	if err := a.rehearse(f, info); err != nil {
		return 0, err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return 0, fmt.Errorf("read the archive: %w", err)
	}
	if a.Restoring != nil {
		a.Restoring(ctx, info.Header.GetClusterId())
	}
	if err := ctx.Err(); err != nil { // nobody waits for it any more
		return 0, fmt.Errorf("restore: nothing was changed: %w", err)
	}
	if err := a.replaceState(f, info); err != nil {
		return 0, err
	}
	if a.Restored != nil {
		a.Restored()
	}
	return uint64(a.Dir.State.Records()), nil //nolint:gosec // a count
}

// replaceState gives a verified archive to Raft.
func (a *Archives) replaceState(r io.Reader, info snapshot.Info) error {
	// Raft drops its log first. After a crash, the next start finishes the restore, and needs the
	// purges and revocations from the state file.
	if err := a.Dir.State.Flush(); err != nil {
		return fmt.Errorf("restore: nothing was changed: %w", err)
	}
	archive := &begun{Reader: r}
	meta := snapshot.RestoreMeta(info, a.Dir.State.ClusterID(), time.Now())
	if err := a.Raft.Restore(meta, archive, restoreTimeout); err != nil {
		return a.notRestored(err, archive.read.Load())
	}
	return nil
}

// notRestored is what came of a restore that Raft has given up. It replaces the state of the leader
// first: one that leads no more after that may lead again, and bring the archive.
func (a *Archives) notRestored(err error, begun bool) error {
	if errors.Is(err, raft.ErrNotLeader) && !begun {
		return a.NotLeader()
	}
	return &hastate.OutcomeUnknownError{Reason: "restore: " + err.Error()}
}

// room refuses an archive of so many bytes that leaves no room for its restore.
func (a *Archives) room(size int64) error {
	if a.CheckVoters != nil {
		if err := a.CheckVoters(size); err != nil {
			return err
		}
	}
	// The snapshot, the state of it, and that once more if it is of an old format.
	return a.Dir.Room(3 * size)
}

// spacious stores an archive for as long as there is room for the restore of what has come: the log
// of the leader is on the same disk.
type spacious struct {
	to     io.Writer
	room   func(size int64) error
	stored int64
	looked int64
}

// lookEvery is how many bytes are stored between two looks at the disk.
const lookEvery = 16 << 20

func (s *spacious) Write(p []byte) (int, error) {
	if s.stored-s.looked >= lookEvery {
		s.looked = s.stored
		if err := s.room(s.stored); err != nil {
			return 0, err
		}
	}
	n, err := s.to.Write(p)
	s.stored += int64(n)
	return n, err
}

// begun is an archive of which Raft may have read.
type begun struct {
	io.Reader
	read atomic.Bool
}

func (b *begun) Read(p []byte) (int, error) {
	b.read.Store(true)
	return b.Reader.Read(p)
}

// rehearse makes sure that disk and state machine can take an archive. Raft asks them when its log
// is gone already, and ends the process if they can't, also at each start after that.
func (a *Archives) rehearse(f *os.File, info snapshot.Info) error {
	if err := a.room(info.Size); err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return fmt.Errorf("read the archive: %w", err)
	}
	r, err := snapshot.NewReader(f)
	if err == nil {
		err = a.Dir.State.Rehearse(r, info.Header)
	}
	switch {
	case errors.Is(err, fsm.ErrNewerFormat):
		return fmt.Errorf("%w: the archive is from a newer version of hastate than node %s runs: nothing was changed",
			hastate.ErrInvalid, a.NodeID)
	case errors.Is(err, fsm.ErrDamaged):
		a.Logger.Warn("the state in an archive is corrupt", "error", err) // that says what to do with a node
		return fmt.Errorf("%w: the state in the archive is corrupt: nothing was changed", hastate.ErrInvalid)
	case err != nil:
		return fmt.Errorf("test restore of the archive failed, nothing was changed: %w", err)
	}
	return nil
}
