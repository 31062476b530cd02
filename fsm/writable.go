// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"os"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/storage/boltfile"
)

// readOnly is a state file that is open for reading. To be written to, bbolt has to find its free
// pages, and goes through all others for that: a start leaves that to the first flush, when the
// node serves.
type readOnly struct {
	db *bolt.DB
	// file is that of db once more, with the same lock, for the one who writes.
	file *os.File
}

// openToRead opens a state file that inspectFile has found good, and locks it as somebody does who
// writes.
func openToRead(path string) (_ readOnly, err error) {
	file, err := os.OpenFile(path, os.O_RDWR, fileMode)
	if err != nil {
		return readOnly{}, openError(path, err)
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, file.Close())
		}
	}()
	o := boltOptions()
	o.ReadOnly = true
	o.OpenFile = again(file)
	db, err := bolt.Open(path, fileMode, o)
	if err != nil {
		return readOnly{}, openError(path, err)
	}
	if err := boltfile.Lock(file, lockTimeout); err != nil {
		return readOnly{}, errors.Join(openError(path, err), db.Close())
	}
	if err := boltfile.Resync(path); err != nil {
		return readOnly{}, errors.Join(fmt.Errorf("sync state file %s: %w", path, err), db.Close())
	}
	if err := settleFile(path, db); err != nil {
		return readOnly{}, err
	}
	return readOnly{db, file}, nil
}

// again opens a file that is open: both have one lock, which goes with the first bbolt that could
// write, or with the last of them.
func again(file *os.File) func(string, int, os.FileMode) (*os.File, error) {
	return func(string, int, os.FileMode) (*os.File, error) { return duplicate(file) }
}

func duplicate(file *os.File) (*os.File, error) {
	fd, err := unix.FcntlInt(file.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("reopen %s: %w", file.Name(), err)
	}
	return os.NewFile(uintptr(fd), file.Name()), nil
}

// writable returns the state file, and makes it one that can be written to if it is not yet.
// flushing is held.
func (m *Machine) writable() (*bolt.DB, error) {
	m.mu.RLock()
	db := m.db
	file := m.unwritten
	m.mu.RUnlock()
	if file == nil {
		return db, nil
	}
	var next *bolt.DB
	err := faultless(func() (err error) {
		next, err = openFile(m.opts.Path, again(file))
		return err
	})
	if err != nil {
		return nil, err
	}
	// Those who read the old one do not keep the pages that they read from being written to. This
	// does.
	kept, err := next.Begin(false)
	if err != nil {
		return nil, errors.Join(err, next.Close())
	}
	m.mu.Lock()
	err = m.endView()
	m.db = next
	m.unwritten = nil
	m.mu.Unlock()
	m.tasks.Go(func() {
		// It waits for those who read.
		if err := errors.Join(db.Close(), kept.Rollback()); err != nil {
			m.opts.Logger.Warn("cannot close the state file that was read at startup", "error", err)
		}
	})
	return next, errors.Join(err, file.Close())
}
