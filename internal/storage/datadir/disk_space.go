// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"cmp"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/storage/seglog"
)

// unlimitedBytes is the size of a file system that reports none. Sums of it do not overflow.
const unlimitedBytes = math.MaxInt64 / 16

// disk is the size of a file system, in bytes.
type disk struct{ total, free int64 }

func readDisk(path string) (disk, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(path, &stat); err != nil {
		return disk{}, fmt.Errorf("check free disk space in %s: %w", path, err)
	}
	return diskOf(&stat), nil
}

func diskOf(stat *unix.Statfs_t) disk {
	if stat.Blocks == 0 {
		return disk{total: unlimitedBytes, free: unlimitedBytes}
	}
	// Bsize is how much is best read at once, which may be far more than a block on FUSE.
	block := uint64(cmp.Or(stat.Frsize, stat.Bsize)) //nolint:gosec // not negative
	return disk{
		total: int64(min(stat.Blocks*block, unlimitedBytes)), //nolint:gosec // limited
		free:  int64(min(stat.Bavail*block, unlimitedBytes)), //nolint:gosec // limited
	}
}

// margin is the space that a node needs for its own writes. It does not grow with a large disk,
// most of which may hold model weights.
func (d disk) margin() int64 { return min(d.total/20, 256<<20) }

// segmentBytes is the size of the log's files. The margin has room for several, as a purge needs.
func (d disk) segmentBytes() int64 {
	const mib = 1 << 20
	return min(max(d.total/128/mib*mib, mib), seglog.DefaultSegmentBytes)
}

// spare fails if the margin is not free.
func (d *Dir) spare() error {
	disk, err := readDisk(d.cfg.Path)
	if err != nil {
		return err
	}
	return d.Room(disk.margin())
}

// Room refuses what takes so many bytes of the disk if they are not free.
func (d *Dir) Room(size int64) error {
	disk, err := readDisk(d.cfg.Path)
	if err != nil {
		return err
	}
	if disk.free < size {
		return fmt.Errorf(
			"%w: %s on node %s has %d MiB free, and %d are needed: free up disk space, nothing was changed",
			hastate.ErrPrecondition,
			d.cfg.Path, d.cfg.NodeID, disk.free>>20, size>>20+1,
		)
	}
	return nil
}
