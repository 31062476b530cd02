// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/storage/boltfile"
)

const (
	// eraseStepBytes is how much of the file one step of an erasure covers. Flushes wait for a
	// step.
	eraseStepBytes = 8 << 20
	// eraseRetry is the delay before a step is repeated that has to wait for a stream or a restore.
	eraseRetry = 250 * time.Millisecond
)

// EraseDeleted returns when the state file and its temporary files hold no byte of any session
// value that was deleted or overwritten before the call. It rewrites every session once and then
// overwrites the free pages with zeros, in place and in small steps; entries are applied meanwhile.
// It waits for streams and restores in progress. After a crash or a canceled ctx the state is
// intact: call it again.
//
// A state that Restore installs later brings the free pages of its sender, and needs a call of its
// own.
func (m *Machine) EraseDeleted(ctx context.Context) error {
	for {
		restores := m.restoreCount()
		var e erasure
		for _, step := range []func(*erasure) (bool, error){
			m.beginErasure, m.sweepOldBlocks, m.zeroFreePages, m.checkTemporaryFiles,
		} {
			if err := m.repeatStep(ctx, restores, &e, step); err != nil {
				return fmt.Errorf("erase deleted sessions from %s: %w", m.opts.Path, err)
			}
		}
		if m.restoreCount() == restores {
			return nil
		}
	}
}

// erasure is the progress of one EraseDeleted on one file.
type erasure struct {
	// firstClean is the first block of the journal that was written after the erasure began.
	firstClean uint64
	// offset is where the free pages begin that are still to be zeroed.
	offset int64
	// end is where they end.
	end int64
}

// errBusy makes repeatStep try again after eraseRetry.
var errBusy = errors.New("a restore is in progress")

func (m *Machine) restoreCount() uint64 {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.restores
}

// repeatStep calls step with flushing held until it is done or the file is replaced. It pauses as
// long as each call took, which leaves the disk and the lock to others.
func (m *Machine) repeatStep(
	ctx context.Context,
	restores uint64,
	e *erasure,
	step func(*erasure) (done bool, err error),
) error {
	pause := time.Duration(0)
	for {
		if err := retry.Sleep(ctx, pause); err != nil {
			return err
		}
		m.flushing.Lock()
		begun := time.Now()
		m.mu.RLock()
		done := m.restores != restores
		err := m.failed
		m.mu.RUnlock()
		if !done && err == nil {
			done, err = step(e)
		}
		m.flushing.Unlock()
		switch {
		case errors.Is(err, errBusy), errors.Is(err, boltfile.ErrOldReaders):
			pause = eraseRetry
		case done, err != nil:
			return err
		default:
			pause = time.Since(begun)
		}
	}
}

// flushSweeping flushes even if nothing has changed, and sweeps some blocks below a number.
// flushing is held.
func (m *Machine) flushSweeping(below uint64) error {
	m.sweepBelow = below
	defer func() { m.sweepBelow = 0 }()
	return m.flushLocked()
}

// beginErasure writes the deletions so far. The flush also removes blocks that an interrupted one
// left.
func (m *Machine) beginErasure(e *erasure) (bool, error) {
	err := m.flushSweeping(1) // Blocks are numbered from 1.
	e.firstClean = m.journal.next
	return true, err
}

// sweepOldBlocks moves the live sessions out of the old blocks, until those exist only in free
// pages.
func (m *Machine) sweepOldBlocks(e *erasure) (bool, error) {
	var old bool
	err := faultless(func() error {
		return m.db.View(func(tx *bolt.Tx) error {
			first, _ := tx.Bucket(bucketNames[state.TableSessions]).Cursor().First()
			old = first != nil && binary.BigEndian.Uint64(first) < e.firstClean
			return nil
		})
	})
	switch {
	case err != nil:
		return false, m.halt(m.damaged(err))
	case old:
		return false, m.flushSweeping(e.firstClean)
	}
	info, err := m.streamed.Stat()
	if err == nil {
		e.end = info.Size()
	}
	return true, err
}

// zeroFreePages zeroes those of the next part of the file.
func (m *Machine) zeroFreePages(e *erasure) (bool, error) {
	file, err := os.OpenFile(m.opts.Path, os.O_RDWR, fileMode)
	if err != nil {
		return false, err
	}
	defer unmap(m.db)
	end := min(e.offset+eraseStepBytes, e.end)
	err = faultless(func() error {
		return boltfile.ZeroFreePages(m.db, file, e.offset, end, func() error {
			m.mu.Lock()
			defer m.mu.Unlock()
			return m.endView()
		})
	})
	err = errors.Join(err, file.Close())
	switch {
	case err == nil:
		e.offset = end
	case !errors.Is(err, boltfile.ErrOldReaders):
		// As for a flush: after a failed write or sync, what is on the disk is unknown.
		err = m.halt(fmt.Errorf("overwrite the free pages of %s: %w", m.opts.Path, err))
	}
	return e.offset == e.end, err
}

// checkTemporaryFiles removes what an interrupted upgrade or shrink left, and waits for restores to
// remove their files.
func (m *Machine) checkTemporaryFiles(*erasure) (bool, error) {
	for _, path := range []string{restorePath(m.opts.Path), rehearsalPath(m.opts.Path)} {
		if _, err := os.Stat(path); err == nil {
			return false, errBusy
		}
	}
	if err := removeStale(newPath(m.opts.Path)); err != nil {
		return false, err
	}
	return true, fsutil.SyncDir(filepath.Dir(m.opts.Path))
}
