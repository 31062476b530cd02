// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
)

func filesWith(t *testing.T, dir string, marker []byte) (found []string) {
	t.Helper()
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		if content, _ := os.ReadFile(path); bytes.Contains(content, marker) { // files come and go
			found = append(found, path)
		}
		return nil
	})
	return found
}

func TestErase_LeavesNoOldBytes(t *testing.T) {
	marker := []byte("erase-me")
	for _, kind := range Kinds {
		t.Run(string(kind), func(t *testing.T) {
			dir := t.TempDir()
			opts := Options{Path: PathIn(dir, kind), Kind: kind, SegmentBytes: 64 << 10, CacheBytes: 1}
			check := func(err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			s, err := Open(opts)
			check(err)
			check(s.SetUint64([]byte("CurrentTerm"), 7))
			for i := uint64(1); i <= 40; i++ {
				check(s.StoreLog(&raft.Log{Index: i, Term: 1, Data: bytes.Repeat(marker, 2000)}))
			}
			check(s.DeleteRange(1, 30)) // leaves free pages, or recycled segments
			if s.Erase(func(uint64) error { return nil }) == nil || len(filesWith(t, dir, marker)) == 0 {
				t.Fatal("Erase succeeded although entries remain")
			}
			var traffic sync.WaitGroup
			check(s.Erase(func(last uint64) error {
				traffic.Go(func() {
					for i := last + 1; i <= 60; i++ {
						if err := s.StoreLog(&raft.Log{Index: i, Term: 1, Data: []byte("kept")}); err != nil {
							t.Error(err)
						}
						if err := s.GetLog(last+1, new(raft.Log)); err != nil {
							t.Error(err)
						}
					}
				})
				return s.DeleteRange(1, last)
			}))
			traffic.Wait()
			if found := filesWith(t, dir, marker); len(found) > 0 {
				t.Errorf("the marker is still in %v", found)
			}
			check(s.Close())

			s, err = Open(opts)
			check(err)
			term, err := s.GetUint64([]byte("CurrentTerm"))
			if st := s.Stats(); err != nil || term != 7 || st.First != 41 || st.Entries != 20 {
				t.Errorf("after a restart: term %d, %+v, %v", term, st, err)
			}
			check(s.Close())
		})
	}
}
