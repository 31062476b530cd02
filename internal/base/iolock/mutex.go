// SPDX-License-Identifier: Apache-2.0

// Package iolock has the mutex for code that holds one while it waits for the network, a disk or a
// timer. Under testing/synctest, waiting for a sync.Mutex stops fake time, so its holder would wait
// forever.
package iolock

import "sync"

// Mutex is a mutual exclusion lock. Its zero value is unlocked.
type Mutex struct {
	once sync.Once
	held chan struct{}
}

func (m *Mutex) slot() chan struct{} {
	m.once.Do(func() { m.held = make(chan struct{}, 1) })
	return m.held
}

// Lock waits for the lock and takes it.
func (m *Mutex) Lock() { m.slot() <- struct{}{} }

// TryLock takes the lock if it is free.
func (m *Mutex) TryLock() bool {
	select {
	case m.slot() <- struct{}{}:
		return true
	default:
		return false
	}
}

// Unlock releases the lock, which must be held.
func (m *Mutex) Unlock() {
	select {
	case <-m.slot():
	default:
		panic("iolock: unlock of an unlocked mutex")
	}
}
