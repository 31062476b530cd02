// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

const (
	// ballastFile holds disk space for the time when another program has taken all the rest.
	// Compaction needs a little room, and then the log can reuse its files indefinitely.
	ballastFile     = "ballast"
	maxBallastBytes = 8 << 20
	// releaseBelow is the free space at which the ballast is released. Any earlier, the other
	// program would take that space too.
	releaseBelow = 512 << 10
	// statBlockBytes is the unit of Stat_t.Blocks.
	statBlockBytes = 512
)

// adjustBallast releases the ballast on a full disk, and restores it once there is room.
func (d *Dir) adjustBallast(space Space) error {
	path := d.File(ballastFile)
	size := min(space.Margin/2, maxBallastBytes)
	var stat unix.Stat_t
	isHeld := unix.Stat(path, &stat) == nil && stat.Blocks*statBlockBytes >= size/2
	switch {
	case isHeld && space.Free < releaseBelow:
		d.log.Warn("the disk is full: releasing the ballast, to keep leases and elections working", "path", path)
		return os.Remove(path)
	case !isHeld && space.Free > space.Margin+size:
		return allocate(path, size)
	}
	return nil
}

// allocate makes a file occupy size bytes. It stays empty, so that a copy of the directory does not
// read that space.
func allocate(path string, size int64) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	err = unix.Fallocate(int(file.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, size)
	return errors.Join(err, file.Close())
}
