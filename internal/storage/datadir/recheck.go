// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"os"
	"syscall"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/storage/logstore"
)

const probeFile, probeBytes = "probe", 1 << 20

// FromDisk reports whether an error given to Config.Halt may end when the disk recovers. Others,
// such as an unknown command in the log, would recur after every Open.
func FromDisk(err error) bool {
	return errors.As(err, new(syscall.Errno)) ||
		fsutil.FromHost(err) ||
		errors.Is(err, fsm.ErrDamaged) ||
		errors.Is(err, logstore.ErrCorrupt)
}

// Recheck returns nil if the disk takes durable writes and the log and the state are intact, so
// that the directory can be opened again after a failure. It repairs nothing.
func (d *Dir) Recheck() error {
	if d.lock.missing() {
		return errors.New("the data directory was moved, removed or unmounted")
	}
	if err := fsutil.WriteFile(d.File(probeFile), make([]byte, probeBytes)); err != nil {
		return err
	}
	if err := os.Remove(d.File(probeFile)); err != nil {
		return err
	}
	if err := d.Log.Recheck(); err != nil {
		return err
	}
	return d.State.Recheck()
}
