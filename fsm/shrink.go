// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"os"

	bolt "go.etcd.io/bbolt"
)

const (
	// shrinkShare: a file is written anew when less than one part in so many is in use. What is
	// copied is small beside it then.
	shrinkShare = 4
	// shrinkBytes is the size from which on that is worth it.
	shrinkBytes = 256 << 20
)

// shrinkFile gives back the room of what was deleted, which bbolt keeps for ever. path is a file
// that inspectFile has found good, with so many bytes of sessions; one of less than least is left
// alone. It leaves the old file, or the new one. Only the holder of the lock of the data folder may
// call it.
func shrinkFile(path string, sessions, least int64) error {
	info, err := os.Stat(path)
	if err != nil {
		return fmt.Errorf("shrink the state file: %w", err)
	}
	if info.Size() < least || sessions*shrinkShare > info.Size() {
		return nil
	}
	o := boltOptions()
	o.ReadOnly = true
	old, err := bolt.Open(path, fileMode, o)
	if err != nil {
		return openError(path, err)
	}
	err = faultless(func() error {
		return buildFile(path, func(to *bolt.DB) error { return bolt.Compact(to, old, upgradeBytes) })
	})
	return errors.Join(err, old.Close())
}
