// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/storage/seglog"
)

// Erase removes from the log's files every byte of the entries that were stored before the call.
// compact must delete the entries up to last. Appends continue meanwhile, except that the bolt
// store blocks them while it copies the entries after last. Erase must not be called concurrently
// with itself.
func (s *Store) Erase(compact func(last uint64) error) error {
	segments, isSegments := s.disk.(*segments)
	if isSegments {
		// If the rotation's append fails, so does the next write, which stops the store.
		if err := segments.log.Rotate(); err != nil {
			return fmt.Errorf("start a new log segment: %w", err)
		}
	}
	var last uint64
	err := s.exclusive(func() (err error) {
		last, err = s.LastIndex()
		return err
	})
	if err != nil {
		return err
	}
	if err := compact(last); err != nil {
		return err
	}
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	if first != 0 && first <= last {
		return fmt.Errorf("log entry %d cannot be compacted yet", first)
	}
	if isSegments {
		return segments.log.RemoveRotated()
	}
	return s.write(func() error { return s.rewriteBolt(s.disk.(*bolt)) })
}

// rewriteBolt replaces the file with a copy that has no free pages. Called with writing held.
func (s *Store) rewriteBolt(b *bolt) error {
	temp := b.path + ".new"
	if err := os.RemoveAll(temp); err != nil {
		return err
	}
	db, err := openBoltFile(temp, &boltFileOpener{path: b.path})
	if err != nil {
		return err
	}
	if err = b.copyTo(&bolt{db: db}, s.stored); err == nil {
		err = os.Rename(temp, b.path)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("rewrite %s: %w", b.path, err), db.Close(), os.Remove(temp))
	}
	b.swap.Lock()
	old := b.db
	b.db = db
	b.swap.Unlock()
	if err := fsutil.SyncDir(filepath.Dir(b.path)); err != nil {
		return errors.Join(s.fail(OpDelete, err), old.Close()) // a power cut could bring the old file back
	}
	return old.Close()
}

func (b *bolt) copyTo(target *bolt, stored seglog.IndexSet) error {
	if err := copyEntries(stored, b.read, target.store); err != nil {
		return err
	}
	for _, key := range stableKeys {
		value, err := b.get(key)
		if err == nil {
			err = target.set([]stableValue{{key, value}})
		}
		if err != nil && !errors.Is(err, errNoValue) {
			return err
		}
	}
	return nil
}
