// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/bbolt"
)

// cleanCache reads from a page cache whose pages all count as clean.
type cleanCache struct {
	*bytes.Reader
	written, disk []byte
}

func (c *cleanCache) WriteAt(p []byte, offset int64) (int, error) {
	return copy(c.written[offset:], p), nil
}

func (c *cleanCache) Sync() error {
	c.disk = slices.Clone(c.written)
	return nil
}

func TestResync_AfterAFailedSync(t *testing.T) {
	db, err := bbolt.Open(filepath.Join(t.TempDir(), "db"), 0o600, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for page := range 2 {
		before, errBefore := os.ReadFile(db.Path())
		errUpdate := db.Update(func(*bbolt.Tx) error { return nil })
		cached, err := os.ReadFile(db.Path())
		if err := errors.Join(errBefore, errUpdate, err); err != nil {
			t.Fatal(err)
		}
		metas := 2 * db.Info().PageSize
		file := &cleanCache{Reader: bytes.NewReader(cached), written: slices.Concat(before[:metas], cached[metas:])}
		if err := resync(file); err != nil || !bytes.Equal(file.disk, cached) {
			t.Errorf("meta page %d is not on the disk: %v", page, err)
		}
	}
}
