// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

const spaceInterval = 2 * time.Second

// SpaceMonitor polls the free space of a data directory, so that status never waits for a file
// system.
type SpaceMonitor struct {
	Path     string
	problems atomic.Value
}

// Run polls until ctx ends.
func (m *SpaceMonitor) Run(ctx context.Context) error {
	for retry.Sleep(ctx, clock.InAligned(spaceInterval)) == nil {
		var disk unix.Statfs_t
		if unix.Statfs(m.Path, &disk) == nil { // Dir.Problem reports a missing directory
			m.problems.Store(lowSpace(m.Path, &disk))
		}
	}
	return nil
}

// Problems has one line if free space is low.
func (m *SpaceMonitor) Problems() []string {
	lines, _ := m.problems.Load().([]string)
	return lines
}

// lowSpace warns at twice the reserve that a growing state file must leave.
func lowSpace(path string, disk *unix.Statfs_t) []string {
	if free := spaceLeft(disk); free < 2*min(disk.Blocks*blockBytes(disk)/spareShare, spareBytes) {
		return []string{
			fmt.Sprintf("low disk space: %s has %d MiB free: free up space, or the node will stop voting",
				path, free>>20),
		}
	}
	return nil
}
