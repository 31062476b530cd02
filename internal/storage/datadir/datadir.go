// SPDX-License-Identifier: Apache-2.0

// Package datadir owns a node's data directory: the lock, node.json, the Raft log, the state file
// and the snapshots. It opens them together and refuses a directory whose files are inconsistent.
package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/snapshot"
)

// Files in a data directory. Open removes the temporary ones.
const (
	StateFile = "state.db"
	// UploadFile temporarily holds an archive that is being restored.
	UploadFile = "upload.archive"
	// LaterFile temporarily holds a later archive, whose purges and revocations a restore repeats.
	LaterFile = "later.archive"
	// RecoveryFile temporarily holds a state for a restore, or for a backup without a leader.
	RecoveryFile = "survivor.db"
)

// DefaultLogStore is how the log of a new data directory is kept.
const DefaultLogStore = logstore.Segments

// Config says which directory to open, and for which node.
type Config struct {
	Path    string
	NodeID  string
	Version string
	// LogStore is the required kind of log; empty accepts the existing one.
	LogStore logstore.Kind
	LogFault logstore.Fault
	Clock    clock.Clock
	Logger   *slog.Logger
	// Halt receives storage errors after which the node must stop.
	Halt func(error)
}

// Dir is an open data directory. Its exported fields do not change after Open.
type Dir struct {
	Identity  *Identity
	Log       *logstore.Store
	State     *fsm.Machine
	Snapshots *snapshot.Store
	// Space keeps the files within the disk, while it runs.
	Space *SpaceMonitor
	// Retry repeats the failed writes of Log and State, once it is enabled.
	Retry *fsutil.Retrier
	// HadState reports whether Open found a Raft log or a snapshot, and Found is where that log
	// ended.
	HadState bool
	Found    LogEnd

	cfg     Config
	log     *slog.Logger
	lock    *dirLock
	missing atomic.Bool

	// refused is the last snapshot that the disk had no room for, or nil.
	refused atomic.Pointer[refusedSnapshot]
}

// Open creates or locks the directory, opens its files and checks that they are consistent.
func Open(cfg Config) (*Dir, error) {
	d := &Dir{cfg: cfg, log: cfg.Logger, Retry: &fsutil.Retrier{Logger: cfg.Logger}}
	d.Space = newSpaceMonitor(d)
	if err := d.open(); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (d *Dir) open() (err error) {
	d.lock, err = lockDir(d.cfg.Path)
	if err != nil {
		return err
	}
	d.Identity, err = openIdentity(d.cfg.Path, d.cfg.NodeID)
	if err != nil {
		return err
	}
	for _, left := range []string{UploadFile, LaterFile, RecoveryFile, probeFile} {
		if err := os.Remove(d.File(left)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove temporary files of a restore or backup: %w", err)
		}
	}
	if err := d.openLog(); err != nil {
		return err
	}
	d.Found, err = endOf(d.Log)
	if err != nil {
		return err
	}
	d.State, err = fsm.Open(fsm.Options{
		Path:   d.File(StateFile),
		Clock:  d.cfg.Clock,
		Logger: d.log,
		Halt:   d.cfg.Halt,
		Retry:  d.Retry.Do,
	})
	if err != nil {
		return err
	}
	d.Snapshots, err = snapshot.Open(snapshot.Options{
		Dir: d.File("snapshots"), Source: snapshot.SourceFunc(d.beginStream), Logger: d.log, Version: d.cfg.Version,
		Room: d.roomForSnapshot, CheckState: fsm.CheckFormat, OnReceived: d.Log.ForgetDivergent,
		OnInstalled: func(index, term, stateIndex uint64) {
			d.Log.SnapshotInstalled(stateIndex)
			d.Log.Base(index, term)
		},
	})
	if err != nil {
		return err
	}
	if err := d.finishRestore(); err != nil {
		return err
	}
	if err := d.checkData(); err != nil {
		return err
	}
	if err := d.noteState(); err != nil {
		// On a full disk, say: the log can still be compacted.
		d.log.Warn("startup will be slower: cannot register the state as a snapshot", "error", err)
	}
	d.HadState, err = raft.HasExistingState(d.Log, d.Log, d.Snapshots)
	if err != nil {
		return fmt.Errorf("check for existing state: %w", err)
	}
	return nil
}

// Path is the directory as it was configured.
func (d *Dir) Path() string { return d.cfg.Path }

// File is the path of a file in the directory.
func (d *Dir) File(name string) string { return filepath.Join(d.cfg.Path, name) }

// Close closes the state, then the log, and releases the lock. Raft must have shut down.
func (d *Dir) Close() (err error) {
	if d.State != nil {
		err = d.State.Close()
	}
	if d.Log != nil {
		err = errors.Join(err, d.Log.Close())
	}
	if d.lock != nil {
		err = errors.Join(err, d.lock.Close())
	}
	return err
}

// openLog opens the log that the folder has, or makes one of the kind that is wanted.
func (d *Dir) openLog() error {
	dir := d.cfg.Path
	wanted := d.cfg.LogStore
	kind, err := logstore.Find(dir)
	switch {
	case err != nil:
		return err
	case kind == "":
		// The log is made before the state. To make another one here would be in the
		// way of the old one when it is put back.
		_, err := os.Stat(filepath.Join(dir, StateFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if err == nil {
			return fmt.Errorf("%w: data directory %s: there is a state file %s, but neither %s nor %s: "+
				"the log is missing, including this node's votes: %s",
				hastate.ErrPrecondition, dir, StateFile, filepath.Base(logstore.PathIn(dir, logstore.Bolt)),
				filepath.Base(logstore.PathIn(dir, logstore.Segments)), adviceLost)
		}
		kind = cmp.Or(wanted, DefaultLogStore)
	case wanted != "" && wanted != kind:
		return fmt.Errorf("%w: data directory %s has a log store of kind %q, but the configuration says %q: "+
			"run hanode migrate-log --data-dir %s --to %s first, or leave the log store unset",
			hastate.ErrPrecondition, dir, kind, wanted, dir, wanted)
	}
	disk, err := readDisk(dir)
	if err != nil {
		return err
	}
	d.Log, err = logstore.Open(logstore.Options{
		SegmentBytes: disk.segmentBytes(),
		Path:         logstore.PathIn(dir, kind),
		Kind:         kind,
		Clock:        d.cfg.Clock,
		Logger:       d.log,
		Fault:        d.cfg.LogFault,
		Halt:         d.cfg.Halt,
		Retry:        d.Retry,
	})
	return err
}
