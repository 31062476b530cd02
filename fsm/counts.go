// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"maps"
	"slices"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// SessionCount returns the number of sessions in all groups.
func (m *Machine) SessionCount() int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.state.Counts.Tables[state.TableSessions]
}

// SessionGroups returns the sorted names of the groups that have sessions. Such a group need not
// have a record of its own.
func (m *Machine) SessionGroups() []string {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return slices.Sorted(maps.Keys(m.state.Counts.Sessions))
}

// SessionUsage returns the number and the size of a group's sessions, in constant time.
func (m *Machine) SessionUsage(group string) *pb.SessionUsage {
	m.mu.RLock()
	defer m.mu.RUnlock()
	counts := &m.state.Counts
	//nolint:gosec // counts are not negative
	return &pb.SessionUsage{Group: group, Sessions: uint64(counts.Sessions[group]), Bytes: uint64(counts.Bytes[group])}
}

// SessionTally is a part of a count.
type SessionTally struct {
	Sessions uint64
	// Bytes is their state.SessionBytes.
	Bytes uint64
	// Next is the After of the next part, empty on the last one.
	Next string
}

// CountSessions counts some of the sessions that a query selects. It reads sessions only to check
// their labels.
func (m *Machine) CountSessions(q SessionQuery) (tally SessionTally, err error) {
	if len(q.Labels) > 0 {
		q.KeysOnly = true
		page, err := m.Sessions(q)
		return SessionTally{Sessions: uint64(len(page.Sessions)), Bytes: page.Bytes, Next: page.Next}, err
	}
	m.inOrder(func() {
		if err = m.failed; err != nil {
			return
		}
		tally.Next = m.index.scan(q, func(_ uint32, e *entry) bool {
			tally.Sessions++
			tally.Bytes += uint64(e.size)
			return true
		})
	})
	return tally, err
}

func (m store) SessionBytes(n uint32) int { return int(m.index.at(n).size) }
