// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"cmp"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate"
)

// A stream for which the state file has grown leaves one part in spareShare of the disk free,
// spareBytes at most: the node has to write.
const spareShare, spareBytes = 20, 256 << 20

func (d *Dir) spare() error {
	var disk unix.Statfs_t
	if err := unix.Statfs(d.cfg.Path, &disk); err != nil {
		return fmt.Errorf("check free disk space in %s: %w", d.cfg.Path, err)
	}
	return d.Room(int64(min(disk.Blocks*blockBytes(&disk)/spareShare, spareBytes))) //nolint:gosec // limited
}

// Room refuses what takes so many bytes of the disk if they are not free.
func (d *Dir) Room(size int64) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(d.cfg.Path, &disk); err != nil {
		return fmt.Errorf("check free disk space in %s: %w", d.cfg.Path, err)
	}
	free := spaceLeft(&disk)
	need := uint64(size)
	if free < need { //nolint:gosec // not negative
		return fmt.Errorf(
			"%w: %s on node %s has %d MiB free, and %d are needed: free up disk space, nothing was changed",
			hastate.ErrPrecondition,
			d.cfg.Path, d.cfg.NodeID, free>>20, need>>20+1,
		)
	}
	return nil
}

// spaceLeft is how many bytes are free. A file system without a limit, or one that does not say,
// has room for all.
func spaceLeft(disk *unix.Statfs_t) uint64 {
	if disk.Blocks == 0 {
		return math.MaxUint64
	}
	return disk.Bavail * blockBytes(disk)
}

// blockBytes is what a file system counts in. Bsize is how much is best read at once, which may be
// far more on FUSE.
func blockBytes(disk *unix.Statfs_t) uint64 {
	return uint64(cmp.Or(disk.Frsize, disk.Bsize)) //nolint:gosec // not negative
}
