// SPDX-License-Identifier: Apache-2.0

// Package memdir gives tests temporary directories in memory. The nodes of a test would otherwise
// share one disk with each other and with any build, and one stall of that disk makes their leader
// step down.
package memdir

import (
	"os"
	"testing"
)

// New returns a directory that is removed after the test. It is on disk if /dev/shm is unavailable.
func New(tb testing.TB) string {
	tb.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "hastate-test-") //nolint:usetesting // not on the disk
	if err != nil {
		return tb.TempDir()
	}
	tb.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			tb.Errorf("remove %s: %v", dir, err)
		}
	})
	return dir
}
