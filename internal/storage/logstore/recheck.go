// SPDX-License-Identifier: Apache-2.0

package logstore

import (
	"errors"
	"os"

	"github.com/hashicorp/raft"
)

// ErrCorrupt is wrapped by the errors about a log that is corrupt or unreadable.
var ErrCorrupt = errors.New("corrupt")

// Recheck verifies the whole log as Open would. It also works on a failed Store, which stays
// failed.
func (s *Store) Recheck() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.RLock()
	closed := s.closed
	s.mu.RUnlock()
	if closed {
		return s.errClosed()
	}
	return s.disk.recheck()
}

func (s *segments) recheck() error { return s.log.Recheck() }

func (b *bolt) recheck() error {
	f, err := os.Open(b.path)
	if err != nil {
		return err
	}
	o := &boltFileOpener{path: b.path}
	if err := errors.Join(o.verify(f), f.Close()); err != nil {
		return err
	}
	if err := copyEntries(o.found, b.read, func([]*raft.Log) error { return nil }); err != nil {
		return damaged(b.path, err)
	}
	return (&bolt{db: b.db}).checkEntries() // the term and the vote
}
