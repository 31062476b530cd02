// SPDX-License-Identifier: Apache-2.0

package boltfile

import (
	"errors"
	"fmt"
	"os"
	"time"

	berrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"
)

// Lock takes the lock of a file as bbolt does for somebody who writes, in place of that of a reader
// if f has it. It waits for another process that is just ending; after timeout it returns bbolt's
// ErrTimeout.
func Lock(f *os.File, timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, unix.EINTR):
			continue
		case !errors.Is(err, unix.EWOULDBLOCK):
			return fmt.Errorf("lock file %s: %w", f.Name(), err)
		case time.Now().After(deadline):
			return berrors.ErrTimeout
		}
		<-time.After(10 * time.Millisecond) // nothing tells when another process lets go; bounded by the deadline
	}
}
