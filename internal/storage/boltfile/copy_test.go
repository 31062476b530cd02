// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

var copiedBucket = []byte("values")

// toCopy is a transaction on a file with some values of up to so many bytes. Others were deleted,
// so that its pages are in no order, and it has been written to since.
func toCopy(t *testing.T, pageSize, values, most int) (*bbolt.Tx, *os.File, map[string]string) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	path := filepath.Join(t.TempDir(), "copied.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{
		PageSize:        pageSize,
		NoFreelistSync:  true,
		NoSync:          true,
		InitialMmapSize: 1 << 30,
	})
	check(err)
	t.Cleanup(func() { db.Close() })
	check(db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.CreateBucket(copiedBucket)
		return err
	}))
	want := map[string]string{}
	for i := range 2 * values {
		key, gone, value := fmt.Sprintf("%06d",
			i), fmt.Sprintf("%06d", i-values), bytes.Repeat([]byte{byte(i)}, 1+i*700_001%most)
		check(db.Update(func(tx *bbolt.Tx) error {
			return errors.Join(tx.Bucket(copiedBucket).Put([]byte(key), value),
				tx.Bucket(copiedBucket).Delete([]byte(gone)))
		}))
		want[key] = string(value)
		delete(want, gone)
	}
	tx, err := db.Begin(false)
	check(err)
	t.Cleanup(func() { check(tx.Rollback()) })
	check(db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(copiedBucket).Put([]byte("later"), nil) }))
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	check(err)
	t.Cleanup(func() { file.Close() })
	return tx, file, want
}

func copyAll(tx *bbolt.Tx, file *os.File) (copied []byte, visited map[string]string, err error) {
	visited = map[string]string{}
	c, err := NewCopy(tx, file, tx.Bucket(copiedBucket), func(key, value []byte) error {
		visited[string(key)] += string(value)
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	defer c.Close()
	for {
		part, err := c.Next()
		if errors.Is(err, io.EOF) {
			return copied, visited, nil
		}
		if err != nil {
			return nil, nil, err
		}
		copied = append(copied, part...)
	}
}

// evict takes a file out of memory, as far as its file system does that.
func evict(t *testing.T, tx *bbolt.Tx, file *os.File) {
	t.Helper()
	_, _, _ = unix.Syscall(unix.SYS_MADVISE, tx.DB().Info().Data, uintptr(tx.Size()), unix.MADV_DONTNEED)
	if err := errors.Join(file.Sync(), unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)); err != nil {
		t.Fatal(err)
	}
}

// TestCopy is that of bbolt, from memory and from the disk, also of a file without a name.
func TestCopy(t *testing.T) {
	for name, c := range map[string]struct{ pageSize, values, most int }{
		"empty":                   {4096, 0, 1},
		"inline":                  {4096, 3, 10},
		"one leaf":                {4096, 2, 9000},
		"deep":                    {1024, 1500, 3000},
		"leaves of several parts": {4096, 8, 2 * partBytes},
	} {
		t.Run(name, func(t *testing.T) {
			tx, file, want := toCopy(t, c.pageSize, c.values, c.most)
			var theirs bytes.Buffer
			if _, err := tx.WriteTo(&theirs); errors.Join(err, os.Remove(file.Name())) != nil {
				t.Fatal(err)
			}
			for _, from := range []string{"memory", "disk"} {
				ours, visited, err := copyAll(tx, file)
				if err != nil || !bytes.Equal(ours, theirs.Bytes()) || !maps.Equal(visited, want) {
					t.Errorf("from %s: %d of %d bytes, %d of %d values, or others: %v",
						from, len(ours), theirs.Len(), len(visited), len(want), err)
				}
				evict(t, tx, file)
			}
		})
	}
}

// TestCopy_WholeLeaves: one that has room in a part is not cut in two, and so not copied once more.
func TestCopy_WholeLeaves(t *testing.T) {
	tx, file, _ := toCopy(t, 4096, 40, partBytes/5)
	c, err := NewCopy(tx, file, tx.Bucket(copiedBucket), func(_, _ []byte) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	parts := 0
	for ; err == nil; parts++ {
		_, err = c.Next()
	}
	if !errors.Is(err, io.EOF) || parts < 4 || cap(c.leaves.gathered) > 0 {
		t.Errorf("%d parts, %d bytes to gather leaves: %v", parts, cap(c.leaves.gathered), err)
	}
}

func TestCopy_LeavesThePageCache(t *testing.T) {
	tx, file, _ := toCopy(t, os.Getpagesize(), 200, 128<<10)
	cached := func() (size int64) {
		for c := (Copy{tx: tx}); c.off+partBytes <= tx.Size(); c.off += partBytes {
			if InPageCache(c.tx, c.off, partBytes) {
				size += partBytes
			}
		}
		return size
	}
	evict(t, tx, file)
	if cached() > 0 {
		t.Skip("this file system keeps its files in memory")
	}
	if _, _, err := copyAll(tx, file); err != nil || cached() > tx.Size()/2 {
		t.Errorf("%d of %d bytes are in memory: %v", cached(), tx.Size(), err)
	}
}

// TestCopy_Damaged: with a flipped bit at the beginning of any page, no copy ends well that Verify
// would refuse.
func TestCopy_Damaged(t *testing.T) {
	const pageSize = 512
	tx, file, _ := toCopy(t, pageSize, 50, 400)
	good, _, err := copyAll(tx, file)
	if err != nil {
		t.Fatal(err)
	}
	refused := 0
	for at := 2 * pageSize; at < len(good); at++ {
		if at%pageSize >= pageHeader+3*elementSize || at/pageSize == int(tx.Cursor().Bucket().Root()) {
			continue
		}
		_, errFlip := file.WriteAt([]byte{good[at] ^ 1<<(at/pageSize%8)}, int64(at))
		if copied, _, err := copyAll(tx, file); err != nil {
			refused++
		} else if err := Verify(bytes.NewReader(copied), tx.Size(), func(_, _ []byte) error {
			return nil
		}); err != nil {
			t.Fatalf("byte %d: handed on: %v", at, err)
		}
		if _, err := file.WriteAt(good[at:at+1], int64(at)); errors.Join(errFlip, err) != nil {
			t.Fatal(errFlip, err)
		}
	}
	if refused < 500 {
		t.Errorf("only %d were refused", refused)
	}
}

// TestLeaves_Misshapen are trees that no single bit makes: each is refused, without a panic, and
// without memory for what a page claims to have.
func TestLeaves_Misshapen(t *testing.T) {
	const pageSize = 512
	// A page is a leaf with one key, or a branch whose children have the keys from that on.
	type page struct {
		key      byte
		children []uint64
		overflow uint32
	}
	for name, pages := range map[string]map[uint64]page{
		"":                       {2: {1, []uint64{3, 4}, 0}, 3: {1, nil, 0}, 4: {2, nil, 1}},
		"a leaf above the first": {2: {1, []uint64{3, 4}, 0}, 3: {1, []uint64{5}, 0}, 4: {2, nil, 0}, 5: {1, nil, 0}},
		"a leaf within another":  {2: {1, []uint64{3, 4}, 0}, 3: {1, nil, 2}, 4: {2, nil, 0}},
		"a huge leaf":            {2: {1, nil, maxLeafBytes / pageSize}},
	} {
		data := make([]byte, 6*pageSize)
		for id, p := range pages {
			b, count := data[id*pageSize:], max(1, len(p.children))
			order.PutUint64(b, id)
			order.PutUint16(b[8:], flagBranch)
			order.PutUint16(b[10:], uint16(count))
			order.PutUint32(b[12:], p.overflow)
			for i := range count {
				e, pos := b[pageHeader+i*elementSize:], (count-i)*elementSize+i
				e[pos] = p.key + byte(i)
				if p.children == nil {
					order.PutUint16(b[8:], flagLeaf)
					e = e[4:]
				} else {
					order.PutUint64(e[8:], p.children[i])
				}
				order.PutUint32(e, uint32(pos))
				order.PutUint32(e[4:], 1)
			}
		}
		l, err := newFile(bytes.NewReader(data), meta{pageSize: pageSize, pages: 1 << 20}).leavesOf(
			2,
			func(_, _ []byte) error { return nil },
		)
		for off := 0; off < len(data) && err == nil; off += pageSize {
			err = l.pass(data[off:][:pageSize], int64(off))
		}
		if (err == nil) != (name == "") {
			t.Errorf("%q: %v", name, err)
		}
	}
}
