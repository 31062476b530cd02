// SPDX-License-Identifier: Apache-2.0

package fsutil

import (
	"errors"
	"strings"
	"syscall"
)

// This file tells file errors that the host causes from those that corrupt data causes.
// Only the latter justify advice to discard a data directory.

const (
	fixOwner = "give the user that runs hanode ownership of the data directory and everything in it (chown -R)"
	fixSpace = "free disk space, or raise the quota"
	fixFiles = "raise the limit on open files (ulimit -n, LimitNOFILE)"
)

// EIO is not listed: a disk that cannot read a file has lost it.
var remedies = []struct {
	errno  syscall.Errno
	remedy string
}{
	{syscall.EACCES, fixOwner},
	{syscall.EPERM, fixOwner},
	{syscall.EROFS, "mount the file system of the data directory read-write"},
	{syscall.ENOSPC, fixSpace},
	{syscall.EDQUOT, fixSpace},
	{syscall.EFBIG, "raise the file size limit (ulimit -f)"},
	{syscall.EMFILE, fixFiles},
	{syscall.ENFILE, fixFiles},
	{syscall.ENOMEM, "give the process more memory or address space (ulimit -v)"},
	{syscall.ENOLCK, "put the data directory on a file system that supports locks"},
	{syscall.ENODEV, "put the data directory on a file system that supports mmap"},
}

// Remedy says how to fix the host for err. It is empty if the host is not the cause.
func Remedy(err error) string {
	if err == nil {
		return ""
	}
	for _, r := range remedies {
		// bbolt keeps only the text of some errors.
		if errors.Is(err, r.errno) || strings.HasSuffix(err.Error(), ": "+r.errno.Error()) {
			return r.remedy
		}
	}
	return ""
}

// IsFull reports whether err comes from a full disk or an exhausted quota.
func IsFull(err error) bool { return Remedy(err) == fixSpace }

// FromHost reports whether err comes from permissions or a resource limit, not from the data.
func FromHost(err error) bool { return Remedy(err) != "" }
