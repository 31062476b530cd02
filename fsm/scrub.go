// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state"
)

const (
	// scrubStep is how many bytes are checked at a time.
	scrubStep = 1 << 20
	// scrubRest is for how many times as long as that took scrub rests.
	scrubRest = 9
	// maxFirstRest bounds how long scrub waits before it begins. Otherwise that, too, depends on
	// how long the start took.
	maxFirstRest = 5 * time.Second
	// unmapSteps: after so many steps, what they have read is taken off this process's memory. To
	// do it after each takes as long as to check.
	unmapSteps = 16
)

// scrub checks the blocks below a number, which a quick start has not done, and halts the node if
// one is damaged. Nothing wrong is served until then: who reads a session checks it. But a damaged
// one that is read next year may be the last copy by then. It rests first: a node that starts has
// more urgent things to do.
func (m *Machine) scrub(end uint64, rest time.Duration) {
	defer m.unmap()
	var next uint64
	for steps := 1; next < end; steps++ {
		if retry.Sleep(m.ctx, rest) != nil {
			return
		}
		begun := time.Now()
		var err error
		if next, err = m.scrubSome(next, end); err != nil {
			m.haltOn(err)
			return
		}
		if steps%unmapSteps == 0 {
			m.unmap()
		}
		rest = scrubRest * time.Since(begun)
	}
	m.opts.Logger.Debug("state file verified")
}

// scrubSome checks some blocks from next on, and returns the number of the block to go on with.
func (m *Machine) scrubSome(next, end uint64) (_ uint64, err error) {
	m.mu.RLock()
	if m.failed != nil || !m.unchecked { // A state that was received is checked before it is used.
		m.mu.RUnlock()
		return end, nil
	}
	tx, err := m.db.Begin(false)
	m.mu.RUnlock()
	if err != nil {
		return end, err
	}
	defer func() { err = errors.Join(err, tx.Rollback()) }()
	err = faultless(func() (err error) {
		next, err = checkBlocks(tx.Bucket(bucketNames[state.TableSessions]), next, end)
		return err
	})
	return next, err
}

// faultless runs a function that reads a state file in use. What the disk cannot read faults, and
// bbolt panics at a page that is wrong.
func faultless(read func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, p)
		}
	}()
	return read()
}

// checkBlocks checks scrubStep bytes of the blocks from next on and below end. The disk is asked
// for as much again: whoever goes on a little later need not wait for it.
func checkBlocks(sessions *bolt.Bucket, next, end uint64) (uint64, error) {
	bytes, then := 0, end
	cur := sessions.Cursor()
	for k, v := cur.Seek(numberBytes(next)); k != nil; k, v = cur.Next() {
		number := binary.BigEndian.Uint64(k)
		if bytes >= scrubStep {
			then = min(then, number)
		}
		if number >= end || bytes >= 2*scrubStep {
			break
		}
		bytes += len(v)
		if then < end {
			willNeed(v)
			continue
		}
		if _, err := unsealed(state.TableSessions, string(k), v); err != nil {
			return end, err
		}
	}
	return then, nil
}

// suspectPath is a file that says that the state file was found damaged while the node ran. The
// next start then checks all of it, and refuses it, whatever its size.
func suspectPath(path string) string { return path + ".suspect" }

// damaged is why a node ends that has read something wrong from its state file.
func (m *Machine) damaged(err error) error {
	path := suspectPath(m.opts.Path)
	e := errors.Join(os.WriteFile(path, []byte(err.Error()+"\n"), fileMode), fsutil.SyncDir(filepath.Dir(path)))
	if e != nil {
		m.opts.Logger.Warn("cannot mark the state file as corrupt for the next start", "error", e)
	}
	return fmt.Errorf("state file %s: %w: %s", m.opts.Path, asDamage(err), adviceDamaged)
}

// asDamage makes an error of reading the state file one of ErrDamaged.
func asDamage(err error) error {
	if errors.Is(err, ErrDamaged) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

// isSuspect reports whether damaged was called for the file.
func isSuspect(path string) (bool, error) {
	_, err := os.Stat(suspectPath(path))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}
