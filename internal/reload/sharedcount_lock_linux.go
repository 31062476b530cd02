// SPDX-License-Identifier: Apache-2.0

package reload

import (
	"os"

	"golang.org/x/sys/unix"
)

// lock does not wait. The lock belongs to the open file, not to the process.
func lock(file *os.File, start, length int64) error {
	return fcntl(file, unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_WRLCK, Start: start, Len: length})
}

func unlock(file *os.File, start, length int64) error {
	return fcntl(file, unix.F_OFD_SETLK, &unix.Flock_t{Type: unix.F_UNLCK, Start: start, Len: length})
}

// findLock returns another owner's lock in a range, or a length of 0.
func findLock(file *os.File, from, size int64) (start, length int64) {
	found := unix.Flock_t{Type: unix.F_WRLCK, Start: from, Len: size}
	if fcntl(file, unix.F_OFD_GETLK, &found) != nil || found.Type == unix.F_UNLCK {
		return 0, 0
	}
	return found.Start, found.Len
}

// fcntl is safe while the file is being closed.
func fcntl(file *os.File, command int, region *unix.Flock_t) error {
	raw, err := file.SyscallConn()
	if err != nil {
		return err
	}
	if closed := raw.Control(func(fd uintptr) { err = unix.FcntlFlock(fd, command, region) }); closed != nil {
		return closed
	}
	return err
}
