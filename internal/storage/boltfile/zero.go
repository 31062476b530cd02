// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/base/retry"
)

// ErrOldReaders means that an open read transaction may still use pages that were freed after it
// began.
var ErrOldReaders = errors.New("a read transaction still uses freed pages")

// readerWait is how long ZeroFreePages waits for short read transactions to end.
const readerWait = 100 * time.Millisecond

// ZeroFreePages durably overwrites with zeros the unused pages of db between two page-aligned
// offsets of its file. The caller must keep other writers out meanwhile; readers may continue.
// endReaders is called when the caller should end the read transactions that it caches. db must
// have NoFreelistSync set.
func ZeroFreePages(db *bolt.DB, file *os.File, from, to int64, endReaders func() error) error {
	offsets, err := dirtyFreePages(db, file, from, to)
	if err != nil || len(offsets) == 0 {
		return err
	}
	// After an empty commit neither meta page refers to a freed page, and new readers hold none
	// back.
	if err := db.Update(func(*bolt.Tx) error { return nil }); err != nil {
		return fmt.Errorf("commit: %w", err)
	}
	if err := endReaders(); err != nil {
		return err
	}
	if err := waitForReaders(db); err != nil {
		return err
	}
	zeros := make([]byte, db.Info().PageSize)
	for _, offset := range offsets {
		if _, err := file.WriteAt(zeros, offset); err != nil {
			return err
		}
	}
	return file.Sync()
}

// dirtyFreePages returns the offsets of the unused pages that are not all zeros.
func dirtyFreePages(db *bolt.DB, file *os.File, from, to int64) (offsets []int64, err error) {
	data := make([]byte, to-from)
	if _, err := file.ReadAt(data, from); err != nil {
		return nil, err
	}
	tx, err := db.Begin(true) // Only a writer may look at the free list.
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	size := db.Info().PageSize
	zeros := make([]byte, size)
	for at := 0; at+size <= len(data); at += size {
		if bytes.Equal(data[at:at+size], zeros) {
			continue
		}
		offset := from + int64(at)
		page, err := tx.Page(int(offset / int64(size)))
		if err != nil {
			return nil, err
		}
		// There is no page above the high-water mark, but a transaction that did not commit may
		// have written there.
		if page == nil || page.Type == "free" {
			offsets = append(offsets, offset)
		}
	}
	return offsets, nil
}

// waitForReaders returns when bbolt itself would reuse every freed page.
func waitForReaders(db *bolt.DB) error {
	ctx, cancel := context.WithTimeout(context.Background(), readerWait)
	defer cancel()
	for backoff := (retry.Backoff{First: time.Millisecond, Max: readerWait}); ; {
		// A write transaction releases pending pages when it begins, and updates the statistics
		// when it ends.
		tx, err := db.Begin(true)
		if err != nil {
			return err
		}
		if err := tx.Rollback(); err != nil || db.Stats().PendingPageN == 0 {
			return err
		}
		if backoff.Wait(ctx) != nil {
			return ErrOldReaders
		}
	}
}
