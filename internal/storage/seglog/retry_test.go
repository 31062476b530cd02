// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/fsutil"
)

func TestAppend_WaitsForTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		dir, rnd := filepath.Join(t.TempDir(), "log"), fixedSeed()
		l := open(t, dir)
		l.retry = &fsutil.Retrier{Logger: slog.New(slog.DiscardHandler)}
		l.retry.Enable(t.Context())
		must(l.Store([]*raft.Log{randomEntry(rnd, 1)}))
		reopen := func(flag int) { // replaces the descriptors behind the log's back
			f, err := os.OpenFile(filepath.Join(dir, fileName(1)), flag, 0)
			must(err)
			defer f.Close()
			for _, target := range []*os.File{l.segments[0].file, l.segments[0].direct} {
				if target != nil {
					must(unix.Dup2(int(f.Fd()), int(target.Fd())))
				}
			}
		}
		reopen(os.O_RDONLY)
		stored := make(chan error, 1)
		go func() { stored <- l.Store([]*raft.Log{randomEntry(rnd, 2)}) }()
		synctest.Wait()
		if len(stored) > 0 || l.retry.Failure() == nil || l.Stored().Last() != 1 {
			t.Fatal("the failed append does not wait")
		}
		reopen(os.O_RDWR)
		must(<-stored)
		must(l.Store([]*raft.Log{randomEntry(rnd, 3)}))
		want := dump(t, l)
		shut(t, l)
		if got := dump(t, open(t, dir)); got != want || l.retry.Failure() != nil {
			t.Errorf("after a restart: %s, want %s", got, want)
		}
	})
}
