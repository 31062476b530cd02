// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/storage/logstore"
)

const (
	// asideDir keeps the data that the last Reset gave up.
	asideDir = "diverged-data"
	// asidePurgeFile in it has Reset.Purge.
	asidePurgeFile = "purge"
)

// Reset empties a data directory of the replicated data. The node's identity stays.
type Reset struct {
	// Discard deletes the data instead of keeping it aside.
	Discard bool `json:"discard,omitempty"`
	// Purge is the log index of the last purge that was erased from the data, or 0.
	Purge uint64 `json:"purge,omitempty"`
}

// Run resets a directory that is not open. It may be repeated after an interruption.
func (r Reset) Run(dir string) (err error) {
	lock, err := lockDir(dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	aside := filepath.Join(dir, asideDir)
	if err := os.MkdirAll(aside, 0o700); err != nil {
		return err
	}
	paths := []string{filepath.Join(dir, StateFile), filepath.Join(dir, "snapshots"), filepath.Join(dir, "erased")}
	for _, kind := range logstore.Kinds {
		paths = append(paths, logstore.PathIn(dir, kind))
	}
	for _, path := range paths {
		err := os.Rename(path, filepath.Join(aside, filepath.Base(path)))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	if r.Discard {
		err = os.RemoveAll(aside)
	} else {
		err = fsutil.WriteFile(filepath.Join(aside, asidePurgeFile), strconv.AppendUint(nil, r.Purge, 10))
	}
	return errors.Join(err, fsutil.SyncDir(dir))
}

// AsidePath is where a Reset keeps the data.
func (d *Dir) AsidePath() string { return d.File(asideDir) }

// RoomForAnotherState refuses if the disk cannot take a snapshot of the state's size, and the state
// that is made of it.
func (d *Dir) RoomForAnotherState() error { return d.Room(2 * d.stateBytes()) }

// DropAside deletes the data that a Reset has kept.
func (d *Dir) DropAside() error {
	if err := os.RemoveAll(d.AsidePath()); err != nil {
		return err
	}
	return fsutil.SyncDir(d.cfg.Path)
}

// PurgeAside deletes the kept data unless the cluster's last purge was erased from it before.
func (d *Dir) PurgeAside() error {
	erased, err := os.ReadFile(filepath.Join(d.AsidePath(), asidePurgeFile))
	if err == nil && string(erased) == strconv.FormatUint(d.State.EraseBefore(), 10) {
		return nil
	}
	if err == nil {
		d.log.Warn("deleting the data that a repair has kept, because it may hold purged sessions")
	}
	return d.DropAside()
}
