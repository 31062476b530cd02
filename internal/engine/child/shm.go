// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/base/retry"
)

// A server that is killed or crashes leaves its files in /dev/shm, where they can keep it from ever
// starting again. So does one that is asked to stop, if it then kills its own engine, as vLLM does.
// The keeper records which of them the server has created and mapped (shm_watch.go), and the node
// removes those after any exit, unless another process has them open.

// shmDir has the host's POSIX shared memory. Tests use a directory of their own.
var shmDir = "/dev/shm"

// shmRecord is a directory with an empty file for each of a server's segments, named after its
// inode. It is beside them, so it outlasts the keeper and the node, needs no space in a full
// file system, and is gone when they are. Later releases must read it.
type shmRecord string

func shmRecordOf(mark string) shmRecord {
	sum := sha256.Sum256([]byte(mark))
	return shmRecord(filepath.Join(shmDir, fmt.Sprintf("hastate-segments-%x", sum[:8])))
}

func (r shmRecord) entry(inode uint64) string {
	return filepath.Join(string(r), strconv.FormatUint(inode, 10))
}

// isTrusted reports whether the record exists, and no other user can have written it.
func (r shmRecord) isTrusted() bool {
	var stat unix.Stat_t
	return unix.Lstat(string(r), &stat) == nil && stat.Mode&unix.S_IFMT == unix.S_IFDIR &&
		int(stat.Uid) == os.Geteuid() && stat.Mode&0o022 == 0
}

func (r shmRecord) add(inode uint64) error {
	if err := os.Mkdir(string(r), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if !r.isTrusted() {
		return fmt.Errorf("%s belongs to another user", r)
	}
	return os.WriteFile(r.entry(inode), nil, 0o600)
}

func (r shmRecord) has(inode uint64) bool {
	_, err := os.Lstat(r.entry(inode))
	return err == nil
}

// removeSharedMemory removes the segments that the server with this mark has left. None of its
// processes may be running. Freeing many gigabytes takes seconds, so a fence must not wait for it.
func (c *Child) removeSharedMemory(mark string) {
	record := shmRecordOf(mark)
	if !record.isTrusted() {
		return
	}

	entries, err := os.ReadDir(shmDir)
	if err != nil {
		c.log.Warn("cannot list the model server's shared memory", "error", err)
		return
	}
	var files, bytes int64
	for _, entry := range entries {
		path := filepath.Join(shmDir, entry.Name())
		stat, ok := statOwnFile(path)
		if !ok || !record.has(stat.Ino) {
			continue
		}
		if err := removeUnused(path); err != nil {
			c.log.Info("keeping shared memory that the model server has created", "file", path, "reason", err)
			continue
		}
		files++
		bytes += stat.Blocks * 512
	}
	if files > 0 {
		c.log.Info("removed the shared memory that the model server has left", "files", files, "bytes", bytes)
	}

	// What was kept now belongs to the process that uses it.
	_ = os.RemoveAll(string(record))
}

// statOwnFile reports false unless the path is the only name of a regular file of this user. A second
// name would make an old file look new.
func statOwnFile(path string) (stat unix.Stat_t, ok bool) {
	isFile := unix.Lstat(path, &stat) == nil && stat.Mode&unix.S_IFMT == unix.S_IFREG
	return stat, isFile && stat.Nlink == 1 && int(stat.Uid) == os.Geteuid()
}

// removeUnused removes a file unless a process has it open or mapped. The kernel grants a write
// lease only then, and unlike /proc, it knows of all users, sandboxes and containers.
func removeUnused(path string) error {
	// The mappings of a process outlast it for as long as someone reads them in /proc.
	const patience, interval = 200 * time.Millisecond, 20 * time.Millisecond

	file, err := os.OpenFile(
		path,
		os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK,
		0,
	) //nolint:gosec // it is in shmDir
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()

	retry.PollFor(context.Background(), patience, interval, func() bool {
		_, err = unix.FcntlInt(file.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
		return !errors.Is(err, unix.EAGAIN)
	})
	if errors.Is(err, unix.EAGAIN) {
		return errors.New("another process uses it")
	}
	if err != nil {
		return fmt.Errorf("cannot tell whether another process uses it: %w", err)
	}
	return os.Remove(path)
}
