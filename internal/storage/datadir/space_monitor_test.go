// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestLowSpace(t *testing.T) {
	for _, c := range []struct {
		totalMiB, freeMiB uint64
		lines             int
	}{{1000, 99, 1}, {1000, 100, 0}, {1e6, 511, 1}, {1e6, 512, 0}, {0, 0, 0}} {
		got := lowSpace("/data", &unix.Statfs_t{Frsize: 1 << 20, Blocks: c.totalMiB, Bavail: c.freeMiB})
		if len(got) != c.lines {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
