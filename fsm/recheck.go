// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	bolt "go.etcd.io/bbolt"

	"github.com/hastate/hastate/internal/storage/boltfile"
)

// Recheck verifies the whole state file as Open would, and that it can be synced. It also works on
// a halted Machine, which stays halted.
func (m *Machine) Recheck() error {
	m.flushing.Lock()
	defer m.flushing.Unlock()
	m.mu.RLock()
	db := m.db
	m.mu.RUnlock()
	err := faultless(func() error {
		if _, err := verify(m.opts.Path, false); err != nil {
			return err
		}
		return db.View(func(tx *bolt.Tx) error {
			_, err := inspect(tx, nil)
			return err
		})
	})
	if err != nil {
		return openError(m.opts.Path, err)
	}
	return boltfile.Resync(m.opts.Path)
}
