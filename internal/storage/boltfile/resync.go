// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
)

type syncFile interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
}

// resync makes the transaction that a file shows durable. A sync alone does not: after a failed
// one, Linux keeps the meta page in the cache, marked as clean. bbolt has synced all other pages
// before it wrote that one. Nothing else may write to the file meanwhile.
func resync(f syncFile) error {
	m, err := readMeta(f, math.MaxInt64)
	if err != nil {
		return err
	}
	var offset int64
	if first, err := metaAt(f, 0); err != nil || first != m {
		offset = m.pageSize
	}
	page := make([]byte, m.pageSize)
	if _, err := f.ReadAt(page, offset); err != nil {
		return fmt.Errorf("read the meta page: %w", err)
	}
	if _, err := f.WriteAt(page, offset); err != nil {
		return fmt.Errorf("rewrite the meta page: %w", err)
	}
	return f.Sync()
}

// Resync makes the file at path durable, even if its last sync failed.
func Resync(path string) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return errors.Join(resync(f), f.Close())
}
