// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	bolt "go.etcd.io/bbolt"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state"
)

// Usage is the size of the state, in bytes.
type Usage struct {
	// File is the part of the state file that was ever used. A snapshot has that size.
	File int64
	// Sessions is what the current sessions take of it.
	Sessions int64
	// Unflushed is about what the next flushes will write.
	Unflushed int64
}

// Usage returns the size of the state. It may wait for the disk, but does not delay entries.
func (m *Machine) Usage() (Usage, error) {
	m.mu.RLock()
	db := m.db
	usage := Usage{Sessions: m.journal.live, Unflushed: int64(m.active.bytes)}
	if m.sealed != nil {
		usage.Unflushed += int64(m.sealed.bytes)
	}
	m.mu.RUnlock()

	err := db.View(func(tx *bolt.Tx) error {
		usage.File = tx.Size()
		return nil
	})
	return usage, err
}

// storedOverhead is about what the file has of a session beside its key and its record.
const storedOverhead = 4 + sumBytes

// StoredBytes returns about the encoded size of a session, or 0 if there is none. It does not read
// the disk.
func (m *Machine) StoredBytes(group, id string) int {
	key := state.PairKey(group, id)
	m.mu.RLock()
	defer m.mu.RUnlock()
	n := m.index.find(key)
	if n == 0 || m.index.at(n).revision == 0 {
		return 0
	}
	if session, known := m.sessionAboveFile(m.index.at(n)); known {
		return proto.Size(session)
	}
	return int(m.index.at(n).bytes) - len(key) - storedOverhead
}

// ErrWritesWaiting means that Reclaim has given way to new changes. Call it again later.
var ErrWritesWaiting = errors.New("too many changes wait for the state file")

// Reclaim returns the space of deleted and overwritten records to the file system. It needs room
// for a copy of the rest. Entries are applied and reads are served meanwhile. After an error or a
// crash, the state is intact.
func (m *Machine) Reclaim(ctx context.Context) error {
	restores := m.restoreCount()
	rewrite := func(*erasure) (bool, error) { return true, m.rewriteFile(ctx) }
	var progress erasure
	for _, step := range []func(*erasure) (bool, error){m.beginErasure, m.sweepOldBlocks, rewrite} {
		if err := m.repeatStep(ctx, restores, &progress, step); err != nil {
			return fmt.Errorf("reclaim the free space in %s: %w", m.opts.Path, err)
		}
	}
	return nil
}

// rewriteFile replaces the state file with a copy that has no free pages. The index stays valid,
// because the blocks keep their numbers. flushing is held.
func (m *Machine) rewriteFile(ctx context.Context) error {
	old, err := m.writable()
	if err != nil {
		return err
	}
	proceed := func() error {
		// Nothing is flushed during the copy, and Apply would soon have to wait for that.
		if m.Behind() {
			return ErrWritesWaiting
		}
		return errors.Join(ctx.Err(), m.ctx.Err())
	}
	err = buildAside(m.opts.Path, func(to *bolt.DB) error {
		return faultless(func() error { return copyRecords(to, old, proceed) })
	})
	unmap(old)
	if err != nil {
		return err
	}

	// Open the copy first: once it has the name, there is no way back to the old file.
	temp := newPath(m.opts.Path)
	db, err := openFile(temp, nil)
	if err != nil {
		return errors.Join(err, removeStale(temp))
	}
	streamed, err := os.Open(temp)
	if err != nil {
		return errors.Join(err, db.Close(), removeStale(temp))
	}
	if err := os.Rename(temp, m.opts.Path); err != nil {
		return errors.Join(err, db.Close(), streamed.Close(), removeStale(temp))
	}
	if err := fsutil.SyncDir(filepath.Dir(m.opts.Path)); err != nil {
		// A power loss could bring the old file back, without what is flushed from now on.
		return errors.Join(m.halt(err), db.Close(), streamed.Close())
	}

	m.mu.Lock()
	err = m.endView()
	oldStreamed := m.streamed
	m.db = db
	m.streamed = streamed
	m.restores++ // an erasure of the old file starts over
	m.mu.Unlock()

	m.tasks.Go(func() { m.closeReplaced(old, oldStreamed) })
	return err
}

// closeReplaced closes a former state file once its streams have ended. Close would wait for them
// too, but would block each reader meanwhile that has only just missed the change.
func (m *Machine) closeReplaced(old *bolt.DB, streamed *os.File) {
	const interval = 100 * time.Millisecond
	_ = retry.Poll(m.ctx, interval, func() bool { return old.Stats().OpenTxN == 0 }) // or the Machine closes
	if err := errors.Join(old.Close(), streamed.Close()); err != nil {
		m.opts.Logger.Warn("cannot close the replaced state file", "error", err)
	}
}
