// SPDX-License-Identifier: Apache-2.0

package tasks

import "sync"

// This file has the mutex for code that holds one while it waits for the network, a disk or a
// timer. Under testing/synctest, waiting for a sync.Mutex stops fake time, so its holder would wait
// forever.

// IOMutex is a mutual exclusion lock. Its zero value is unlocked.
type IOMutex struct {
	once sync.Once
	held chan struct{}
}

func (m *IOMutex) slot() chan struct{} {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	return m.held
}

// Lock waits for the lock and takes it.
func (m *IOMutex) Lock() { m.slot() <- struct{}{} }

// TryLock takes the lock if it is free.
func (m *IOMutex) TryLock() bool {
	select {
	case m.slot() <- struct{}{}:
		return true
	default:
		return false
	}
}

// Unlock releases the lock, which must be held.
func (m *IOMutex) Unlock() {
	select {
	case <-m.slot():
	default:
		panic("iolock: unlock of an unlocked mutex")
	}
}
