// SPDX-License-Identifier: Apache-2.0

package node

import (
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/storage/logstore"
)

// withoutOverride runs f on a thread that file permissions bind, even if the test runs as root.
func withoutOverride(t *testing.T, f func()) {
	t.Helper()
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread exits with the goroutine
		var none [2]unix.CapUserData
		err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0])
		if err == nil {
			f()
		}
		done <- err
	}()
	if err := <-done; err != nil {
		t.Fatal(err)
	}
}

// Whichever file is unreadable, the error says to fix the owner and never to discard the data.
func TestOpen_PermissionDenied(t *testing.T) {
	for _, kind := range logstore.Kinds {
		cfg := single(t.TempDir())
		cfg.LogStore = kind
		n := opens(t, cfg)
		stop := runs(t, n)
		becomesReady(t, n)
		stop()
		closes(t, n)
		closes(t, opens(t, cfg)) // this start writes a snapshot record
		refusals := 0
		err := filepath.WalkDir(cfg.DataDir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil {
				return err
			}
			info, err := entry.Info()
			if err != nil {
				return err
			}
			if err := os.Chmod(path, 0); err != nil {
				return err
			}
			withoutOverride(t, func() { n, err = Open(cfg) })
			if err == nil {
				closes(t, n)
			} else {
				refusals++
				if !strings.Contains(err.Error(), "chown") ||
					strings.Contains(err.Error(), "damaged") ||
					strings.Contains(err.Error(), "is corrupt") ||
					strings.Contains(err.Error(), " away") {
					t.Errorf("%s: %v", path, err)
				}
			}
			return os.Chmod(path, info.Mode())
		})
		if err != nil || refusals < 7 {
			t.Errorf("%s: %d files were refused: %v", kind, refusals, err)
		}
	}
}
