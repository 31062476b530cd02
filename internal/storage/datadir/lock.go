// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// dirLock keeps a second process out of a data folder.
type dirLock struct {
	file *os.File
	// dir is the folder as it was found.
	dir os.FileInfo
}

// lockDir makes the folder if need be and takes its lock; it does not wait.
func lockDir(dir string) (*dirLock, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create data directory: %w", err)
	}
	path := filepath.Join(dir, "LOCK")
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	if err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != nil {
		holder, _ := os.ReadFile(path) // only for the text
		_ = f.Close()
		if errors.Is(err, unix.EWOULDBLOCK) {
			return nil, fmt.Errorf(
				"data directory %s is in use by another process (pid %s): stop it, or give this node its own directory",
				dir, strings.TrimSpace(string(holder)),
			)
		}
		return nil, fmt.Errorf("lock data directory: %w", err)
	}
	// The pid is for people; the lock is the flock.
	if err := f.Truncate(0); err == nil {
		_, err = f.WriteAt([]byte(fmt.Sprintln(os.Getpid())), 0)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("lock data directory: %w", err), f.Close())
		}
	}
	info, err := os.Stat(dir)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock data directory: %w", err), f.Close())
	}
	return &dirLock{file: f, dir: info}, nil
}

// missing reports whether the folder was removed, moved or replaced since, or emptied. That its
// LOCK alone has gone does no harm: somebody took it for one that was left behind.
func (l *dirLock) missing() bool {
	dir := filepath.Dir(l.file.Name())
	there, err := os.Stat(dir)
	if err == nil && os.SameFile(l.dir, there) {
		_, err = os.Stat(filepath.Join(dir, StateFile))
	} else if err == nil {
		return true
	}
	return errors.Is(err, fs.ErrNotExist)
}

// Close releases the lock. Closing the file is not enough: a child process shares it between fork
// and exec.
func (l *dirLock) Close() error {
	return errors.Join(unix.Flock(int(l.file.Fd()), unix.LOCK_UN), l.file.Close())
}

// CheckPresent notes whether the data folder is still there. Without it the node works on with
// files that nobody finds again: it must not end for that, as they may be the last copy.
func (d *Dir) CheckPresent() {
	if missing := d.lock.missing(); d.missing.Swap(missing) != missing && missing {
		d.log.Error(d.Problem())
	}
}

// Problem says that CheckPresent found the directory missing, or is empty.
func (d *Dir) Problem() string {
	if !d.missing.Load() {
		return ""
	}
	return fmt.Sprintf("its data directory %s was removed or moved while the node was running, "+
		"and its data will be lost when the node exits: if the directory was moved, move it back. "+
		"Otherwise run 'hactl snapshot save FILE', then 'hactl member remove %s', "+
		"and restart the node with an empty directory",
		d.cfg.Path, d.cfg.NodeID)
}
