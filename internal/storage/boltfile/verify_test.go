// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
	"pgregory.net/rapid"
)

// TestTheCheckAgreesWithBbolt: what bbolt writes, in any shape, passes.
func TestTheCheckAgreesWithBbolt(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		path := filepath.Join(t.TempDir(), "any.db")
		db, err := bbolt.Open(path, 0o600, &bbolt.Options{
			NoFreelistSync: rapid.Bool().Draw(rt, "nofreelist"),
			NoSync:         true,
			PageSize:       1024 << rapid.IntRange(0, 3).Draw(rt, "size"),
		})
		if err != nil {
			rt.Fatal(err)
		}
		for range rapid.IntRange(0, 5).Draw(rt, "transactions") {
			err := db.Update(func(tx *bbolt.Tx) error {
				bk, err := tx.CreateBucketIfNotExists(rapid.SliceOfN(rapid.Byte(), 1, 10).Draw(rt, "bucket"))
				if err != nil {
					return err
				}
				for range rapid.IntRange(0, 60).Draw(rt, "keys") {
					k := rapid.SliceOfN(rapid.Byte(), 1, 20).Draw(rt, "key")
					if rapid.Bool().Draw(rt, "delete") {
						err = bk.Delete(k)
					} else {
						err = bk.Put(k, make([]byte, rapid.IntRange(0, 5000).Draw(rt, "value")))
					}
					if err != nil {
						return err
					}
				}
				return nil
			})
			if err != nil {
				rt.Fatal(err)
			}
		}
		if err := db.Close(); err != nil {
			rt.Fatal(err)
		}
		f, err := os.Open(path)
		if err != nil {
			rt.Fatal(err)
		}
		defer f.Close()
		info, err := f.Stat()
		if err != nil {
			rt.Fatal(err)
		}
		if err := Verify(Disk{f}, info.Size(), func(_, _ []byte) error { return nil }); err != nil {
			rt.Fatal(err)
		}
	})
}

// TestVerify_ValueBeyondItsPage: nothing follows the last value of a page that would not fit then.
func TestVerify_ValueBeyondItsPage(t *testing.T) {
	good := small(t)
	refused := func(change func(data []byte)) bool {
		data := bytes.Clone(good)
		change(data)
		return Verify(bytes.NewReader(data), int64(len(data)), func(_, _ []byte) error { return nil }) != nil
	}
	const pageSize = 1024
	tried := 0
	for start := 2 * pageSize; start < len(good); start += pageSize {
		count := int(order.Uint16(good[start+10:]))
		//nolint:gosec // positive
		leaf := order.Uint64(good[start:]) == uint64(start/pageSize) &&
			order.Uint16(good[start+8:]) == flagLeaf &&
			count > 0
		// A free page.
		if !leaf || !refused(func(data []byte) { data[start+8] = 0 }) {
			continue
		}
		tried++
		size := start + pageHeader + (count-1)*elementSize + 12
		if !refused(func(data []byte) { order.PutUint32(data[size:], order.Uint32(data[size:])+pageSize) }) {
			t.Errorf("the last value of page %d ends outside of it", start/pageSize)
		}
	}
	if tried < 3 {
		t.Errorf("%d pages were tried", tried)
	}
}
