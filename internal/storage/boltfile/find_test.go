// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
)

// TestFind finds all that bbolt has, and nothing else.
func TestFind(t *testing.T) {
	const values = 500
	path := filepath.Join(t.TempDir(), "large.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: 1024, NoFreelistSync: true, NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	value := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 1+i*13%5000) }
	for i := range values {
		err = errors.Join(err, db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists([]byte("values"))
			if err != nil {
				return err
			}
			return b.Put(fmt.Appendf(nil, "%06d", 2*i), value(i))
		}))
	}
	if err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	tx, err := db.Begin(false)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = tx.Rollback() }()
	b := Bucket{PageSize: 1024, Root: uint64(tx.Bucket([]byte("values")).Root()), Read: func(b []byte, off int64) bool {
		n, err := bytes.NewReader(data).ReadAt(b, off)
		return err == nil && n == len(b)
	}}
	for i := range values {
		off, found := b.Find(fmt.Appendf(nil, "%06d", 2*i))
		if want := value(i); !found || !bytes.HasPrefix(data[off:], want) {
			t.Fatalf("value %d: %v, %d", i, found, off)
		}
		if _, found := b.Find(fmt.Appendf(nil, "%06d", 2*i+1)); found {
			t.Fatalf("%d was found", 2*i+1)
		}
	}
	// Whatever the file says, it comes to an end.
	for at := 1024; at < len(data); at += 97 {
		was := data[at]
		data[at] ^= 0xff
		b.Find([]byte("000500"))
		data[at] = was
	}
}
