// SPDX-License-Identifier: Apache-2.0

// Package erase purges sessions and removes their bytes from the data directories.
//
// A purge deletes sessions, records itself, and then commits a marker. Each member that has applied
// the marker rewrites its state file and drops its Raft log up to that point.
package erase

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/storage/datadir"
)

const (
	// progressFile holds the log index up to which deletions are erased here.
	progressFile = "erased"
	// recheckInterval is how soon a state that was received as a snapshot is erased.
	recheckInterval = 10 * time.Second
	// followerGrace lets followers fetch the last entries before they are compacted, so that they
	// need no snapshot.
	followerGrace = 500 * time.Millisecond
	// applyTimeout bounds the wait for stored entries to be committed.
	applyTimeout = 30 * time.Second
)

// Eraser erases one node's data directory.
type Eraser struct {
	dir *datadir.Dir
	// compact takes a snapshot and deletes the log up to an index.
	compact func(index uint64) error
	log     *slog.Logger

	progress atomic.Uint64
	failure  atomic.Value // string
}

// NewEraser returns an Eraser. It works while Run runs.
func NewEraser(dir *datadir.Dir, compact func(index uint64) error, log *slog.Logger) *Eraser {
	e := &Eraser{dir: dir, compact: compact, log: log}
	content, err := os.ReadFile(dir.File(progressFile))
	if index, parseErr := strconv.ParseUint(string(content), 10, 64); parseErr == nil {
		applied, _ := dir.State.Applied()
		e.progress.Store(min(index, applied))
	} else if !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read the erasure progress, so erasure is repeated", "error", errors.Join(err, parseErr))
	}
	return e
}

// Erased reports whether everything deleted before a log index is gone from this node's files.
func (e *Eraser) Erased(index uint64) bool {
	// A snapshot is a copy of the leader's file, which may not have been erased yet.
	progress := e.progress.Load()
	return progress >= index && progress >= e.dir.Snapshots.Covers()
}

// Run erases after each purge, until ctx ends or an attempt fails.
func (e *Eraser) Run(ctx context.Context) error {
	for {
		changed := e.dir.State.SettingsChanged()
		if marker := e.dir.State.EraseBefore(); marker > 0 && !e.Erased(marker) {
			if err := e.erase(ctx); err != nil {
				e.failure.Store(err.Error())
				return err
			}
			e.failure.Store("")
		}
		if retry.SleepOrWake(ctx, recheckInterval, changed) != nil {
			return nil
		}
	}
}

func (e *Eraser) erase(ctx context.Context) error {
	started := time.Now()
	index, _ := e.dir.State.Applied()
	if err := e.dir.State.EraseDeleted(ctx); err != nil {
		return fmt.Errorf("rewrite the state file: %w", err)
	}
	err := e.dir.Log.Erase(func(last uint64) error {
		ctx, cancel := context.WithTimeout(ctx, applyTimeout)
		defer cancel()
		if err := errors.Join(retry.Sleep(ctx, followerGrace), e.dir.State.WaitApplied(ctx, last)); err != nil {
			return fmt.Errorf("wait for a quorum to commit entry %d: %w", last, err)
		}
		return e.compact(last)
	})
	if err != nil {
		return fmt.Errorf("erase the Raft log: %w", err)
	}
	if err := fsutil.WriteFile(e.dir.File(progressFile), strconv.AppendUint(nil, index, 10)); err != nil {
		return err
	}
	e.progress.Store(index)
	e.log.Info("erased deleted sessions from the data directory", "index", index, "duration", time.Since(started))
	return nil
}
