// SPDX-License-Identifier: Apache-2.0

package fsm

import "errors"

// ErrDiverged says that a node's state is not the one that the cluster's log produces.
var ErrDiverged = errors.New("its state has diverged from the cluster's")

// Withhold ends all use of a diverged state: nothing is read, applied, streamed or written from now
// on. cause must wrap ErrDiverged. Unlike a halt, it does not call Options.Halt.
func (m *Machine) Withhold(cause error) {
	m.mu.Lock()
	if m.failed == nil {
		m.failed = cause
	}
	m.mu.Unlock()
	m.ring.close()
	m.progress.wake()
	m.changed.wake()
	m.changedIn.wakeAll()
}
