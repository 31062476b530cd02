// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate"
)

func TestRoom(t *testing.T) {
	d := &Dir{cfg: Config{Path: t.TempDir()}}
	if err := d.Room(1); err != nil {
		t.Error(err)
	}
	if err := d.Room(1 << 62); !errors.Is(err, hastate.ErrPrecondition) {
		t.Errorf("a disk of 4 EiB: %v", err)
	}
	for want, disk := range map[int64]unix.Statfs_t{
		unlimitedBytes: {Bsize: 4096},
		5 << 12:        {Blocks: 9, Bavail: 5, Bsize: 1 << 20, Frsize: 4096},
		5 << 20:        {Blocks: 9, Bavail: 5, Bsize: 1 << 20},
	} {
		if got := diskOf(&disk).free; got != want {
			t.Errorf("%d bytes are free, want %d", got, want)
		}
	}
}

// TestStream_FullDisk: who takes the state slowly does not take the disk of its node.
func TestStream_FullDisk(t *testing.T) {
	disk := t.TempDir()
	if err := unix.Mount("tmpfs", disk, "tmpfs", 0, "size=100m"); err != nil {
		t.Skipf("cannot mount a small file system: %v", err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(disk, 0); err != nil {
			t.Error(err)
		}
	})
	d, _ := opens(t, disk)
	s, err := d.beginStream()
	if err != nil {
		t.Fatal(err)
	}
	defer s.Body.Close()
	if _, err := s.Body.WriteTo(io.Discard); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(disk, "grown"), make([]byte, 100<<20), 0o600); !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	if _, err := s.Body.WriteTo(io.Discard); err != nil {
		t.Errorf("others have filled the disk: %v", err)
	}
	if err := os.Truncate(filepath.Join(disk, StateFile), d.stateBytes()+1<<20); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Body.WriteTo(io.Discard); !errors.Is(err, hastate.ErrPrecondition) {
		t.Errorf("it goes on: %v", err)
	}
}
