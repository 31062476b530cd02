// SPDX-License-Identifier: Apache-2.0

package fsm

import "github.com/hastate/hastate/internal/state"

// SessionCount returns the number of sessions in all groups.
func (m *Machine) SessionCount() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Counts.Tables[state.TableSessions]
}
