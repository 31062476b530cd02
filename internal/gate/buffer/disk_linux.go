// SPDX-License-Identifier: Apache-2.0

package buffer

import (
	"os"

	"golang.org/x/sys/unix"
)

// createUnnamed returns a new file in dir that has no name and can never get one.
func createUnnamed(dir string) (*os.File, error) {
	file, err := os.OpenFile(dir, os.O_RDWR|os.O_EXCL|unix.O_TMPFILE, 0o600) //nolint:gosec // no client chooses dir
	if err != nil {
		return createAndUnlink(dir) // some file systems lack O_TMPFILE
	}
	return file, nil
}

// diskUsage describes the file system of a file.
func diskUsage(file *os.File) (DiskUsage, error) {
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(file.Fd()), &disk); err != nil {
		return DiskUsage{}, err
	}
	kind := uint32(disk.Type)    //nolint:gosec // the magic numbers have 32 bits
	block := uint64(disk.Frsize) //nolint:gosec // a size is not negative
	return DiskUsage{
		Free:     int64(disk.Bavail * block), //nolint:gosec // no disk has 8 EiB
		InMemory: kind == unix.TMPFS_MAGIC || kind == unix.RAMFS_MAGIC,
	}, nil
}
