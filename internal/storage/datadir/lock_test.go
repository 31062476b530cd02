// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"testing"

	"golang.org/x/sys/unix"
)

// Between fork and exec, a child process has a copy of every descriptor.
func TestLock_ReleasedDespiteACopiedDescriptor(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		lock, err := lockDir(dir)
		if err != nil {
			t.Fatal(err)
		}
		copied, err := unix.Dup(int(lock.file.Fd()))
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(copied)
		if err := lock.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
