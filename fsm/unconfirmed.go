// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// crowdedBytes is how many results are kept for retries when writers that confirm none have to go.
// At twice as many nobody can write.
const crowdedBytes = state.MaxAnsweredBytes / 2

// unconfirmed is what the leader has seen of writers that confirm no results.
type unconfirmed struct {
	// again is when to look next.
	again clock.Instant
	// before is up to where each had confirmed at the last look; nil: there was room.
	before map[uint64]uint64
}

// due returns a command that forgets writers that have confirmed nothing for expireRetry, those
// with the most results first, until there is room again; nil if there is. All share that room: a
// few that never confirm would keep all others from writing.
func (u *unconfirmed) due(m *Machine, now clock.Instant) *pb.Expire {
	if now < u.again {
		return nil
	}
	before := u.before
	u.again = now.Add(expireRetry)
	u.before = nil
	over, writers := m.crowd()
	if over <= 0 {
		return nil
	}
	u.before = make(map[uint64]uint64, len(writers))
	cmd := &pb.Expire{}
	for _, w := range writers {
		u.before[w.Number] = w.AckedBelow
		acked, known := before[w.Number]
		if known && acked == w.AckedBelow && over > 0 && len(cmd.GetClients()) < state.MaxExpire {
			cmd.Clients = append(cmd.Clients, &pb.Expire_ClientItem{Client: w.Number, IfSeq: w.HighestSeq})
			over -= w.AnsweredBytes
		}
	}
	if len(cmd.GetClients()) == 0 {
		return nil
	}
	return cmd
}

// crowd is by how many bytes more than crowdedBytes are kept, and of which writers, those with the
// most first.
func (m *Machine) crowd() (over int, writers []state.Writer) {
	m.mu.RLock()
	over = m.state.AnsweredBytes - crowdedBytes
	if over > 0 {
		for _, w := range m.state.Clients {
			if w.AnsweredBytes > 0 {
				writers = append(writers, *w)
			}
		}
	}
	m.mu.RUnlock()
	slices.SortFunc(writers, func(a, b state.Writer) int { return cmp.Compare(b.AnsweredBytes, a.AnsweredBytes) })
	return over, writers
}
