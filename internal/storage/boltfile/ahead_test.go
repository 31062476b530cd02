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

// slow is a disk that counts how often somebody waits for it.
type slow struct {
	*bytes.Reader
	// there has the pages that are in memory.
	there map[int64]bool
	waits int
}

const slowPage = 1024

func (s *slow) fetch(off, n int64) (missing bool) {
	for page := off / slowPage; page*slowPage < off+n; page++ {
		missing = missing || !s.there[page]
		s.there[page] = true
	}
	return missing
}

func (s *slow) ReadAt(b []byte, off int64) (int, error) {
	if s.fetch(off, int64(len(b))) {
		s.waits++
	}
	return s.Reader.ReadAt(b, off)
}

func (s *slow) ReadCached(b []byte, off int64) bool {
	for page := off / slowPage; page*slowPage < off+int64(len(b)); page++ {
		if !s.there[page] {
			return false
		}
	}
	_, err := s.Reader.ReadAt(b, off)
	return err == nil
}

func (s *slow) willNeed(off, n int64) { s.fetch(off, n) }

// sameAhead verifies data once more as a file of which nothing is in memory: that must not make a
// difference.
func sameAhead(t *testing.T, data []byte, keys int, want error) {
	t.Helper()
	found := 0
	err := Verify(
		&slow{Reader: bytes.NewReader(data), there: map[int64]bool{}},
		int64(len(data)),
		func(_, key []byte) error {
			if key != nil {
				found++
			}
			return nil
		},
	)
	if fmt.Sprint(err) != fmt.Sprint(want) || found != keys {
		t.Fatalf("with pages read ahead: %d keys, %v; without: %d keys, %v", found, err, keys, want)
	}
}

// TestVerifyValues_WaitsForNoValue: whoever reads the end of each value of a file that is not in
// memory waits for the disk now and then, and not for each.
func TestVerifyValues_WaitsForNoValue(t *testing.T) {
	const values, end = 400, 300
	path := filepath.Join(t.TempDir(), "large.db")
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{PageSize: slowPage, NoFreelistSync: true, NoSync: true})
	if err != nil {
		t.Fatal(err)
	}
	for i := range values { // one in each transaction, as the sessions are written
		err = errors.Join(err, db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists([]byte("values"))
			if err != nil {
				return err
			}
			return b.Put(fmt.Appendf(nil, "%06d", i), bytes.Repeat([]byte{byte(i)}, 20*slowPage+i))
		}))
	}
	if err = errors.Join(err, db.Close()); err != nil {
		t.Fatal(err)
	}
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	nothing, heads := map[int64]bool{}, map[int64]bool{}
	err = VerifyValues(bytes.NewReader(data), int64(len(data)), func(_, _ []byte, v Value) error {
		if p, inFile := v.page.(*filePage); inFile {
			heads[p.start/slowPage] = true
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for name, there := range map[string]map[int64]bool{"nothing": nothing, "what readers of sessions need": heads} {
		disk := &slow{Reader: bytes.NewReader(data), there: there}
		found, b := 0, make([]byte, end)
		err = VerifyValues(disk, int64(len(data)), func(_, key []byte, v Value) error {
			if key == nil {
				return nil
			}
			if err := v.ReadEnd(b); err != nil {
				return err
			}
			if want := bytes.Repeat([]byte{byte(found)}, end); !bytes.Equal(b, want) {
				return fmt.Errorf("value %d ends with %x", found, b)
			}
			found++
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		if found != values || disk.waits > values/20 {
			t.Errorf("with %s in memory %d of %d values were found, and the disk was waited for %d times",
				name, found, values, disk.waits)
		}
	}
}

// TestVerify_MoreElementsThanFit: a page is looked at early, before anything of it was checked.
func TestVerify_MoreElementsThanFit(t *testing.T) {
	good := small(t)
	leaves := 0
	for start := 2 * slowPage; start < len(good); start += slowPage {
		if order.Uint16(good[start+8:]) != flagLeaf {
			continue
		}
		leaves++
		bad := bytes.Clone(good)
		order.PutUint16(bad[start+10:], 0xffff)
		keys := 0
		err := Verify(bytes.NewReader(bad), int64(len(bad)), func(_, key []byte) error {
			if key != nil {
				keys++
			}
			return nil
		})
		sameAhead(t, bad, keys, err)
	}
	if leaves < 3 {
		t.Errorf("%d leaves were tried", leaves)
	}
}

// TestDisk_PartOfAPage: a page of which only the beginning can be read was not read.
func TestDisk_PartOfAPage(t *testing.T) {
	path := filepath.Join(t.TempDir(), "short")
	if err := os.WriteFile(path, make([]byte, 100), 0o600); err != nil {
		t.Fatal(err)
	}
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if (Disk{f}).ReadCached(make([]byte, 200), 0) {
		t.Error("200 of 100 bytes were read")
	}
}

// TestDisk_Tells: what was read just now is in memory, if the file system says so.
func TestDisk_Tells(t *testing.T) {
	for _, dir := range []string{t.TempDir(), "/dev/shm"} {
		f, err := os.CreateTemp(dir, "hastate-test-")
		if err != nil {
			t.Log("only Linux has it: ", err)
			continue
		}
		_, err = f.Write(make([]byte, 100))
		tells, cached := (Disk{f}).Tells(), (Disk{f}).ReadCached(make([]byte, 100), 0)
		if err != nil || tells != cached {
			t.Errorf("%s tells: %v, of what is in memory: %v, %v", dir, tells, cached, err)
		}
		if err := errors.Join(f.Close(), os.Remove(f.Name())); err != nil {
			t.Error(err)
		}
	}
}

// TestTake_LargePages: few of them are read early.
func TestTake_LargePages(t *testing.T) {
	const pageSize, pages = 512 << 10, 70
	there := map[int64]bool{}
	for page := range int64(pages * pageSize / slowPage) {
		there[page] = true
	}
	f := &file{
		meta: meta{pageSize: pageSize, pages: pages},
		disk: &slow{Reader: bytes.NewReader(make([]byte, pages*pageSize)), there: there},
		ends: 1,
	}
	c := &children{file: f}
	for page := range uint64(pages) {
		c.all = append(c.all, child{page: page})
	}
	early := 0
	if c.take(0) == nil {
		t.Error("nothing was read")
	}
	for _, one := range c.all {
		early += len(one.head)
	}
	if early > maxAheadBytes {
		t.Errorf("%d bytes were read early", early)
	}
}
