// SPDX-License-Identifier: Apache-2.0

package buffer

import (
	"os"

	"golang.org/x/sys/unix"
)

// createUnnamed returns a new file in dir that has no name.
func createUnnamed(dir string) (*os.File, error) { return createAndUnlink(dir) }

// diskUsage describes the file system of a file.
func diskUsage(file *os.File) (DiskUsage, error) {
	var disk unix.Statfs_t
	if err := unix.Fstatfs(int(file.Fd()), &disk); err != nil {
		return DiskUsage{}, err
	}
	block := uint64(disk.Bsize)
	return DiskUsage{Free: int64(disk.Bavail * block)}, nil
}
