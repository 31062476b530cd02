// SPDX-License-Identifier: Apache-2.0

package member

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/retry"
)

// Readmit prepares for a member's return without its data, unless check refuses. A voter becomes a
// replica that gets its vote back when it has caught up. Readmit reports whether that will happen.
func (m *Membership) Readmit(ctx context.Context, id string, check func() error) (voter bool, err error) {
	err = m.change(ctx, func(ctx context.Context, p *plan) error {
		s, ok := p.server(raft.ServerID(id))
		if !ok {
			return notMember(id)
		}
		if err := check(); err != nil {
			return err
		}
		rec := agreed(p.records[s.ID])
		if s.Suffrage != raft.Voter {
			voter = rec.GetPromoteWhenCaughtUp()
			return nil
		}
		voter = true

		// Reconcile would promote it at once if its last answer were still recent.
		silent := func() bool { return !m.reachable(s.ID) }
		if rec == nil || !retry.PollFor(ctx, 4*m.cfg.Heartbeat, m.cfg.Heartbeat/4, silent) {
			return later("%s is not ready to give up its vote: try again", id)
		}
		if err := m.mayLoseVoter(p, s.ID, true); err != nil {
			return err
		}

		// The record first, so that the next leader promotes it too.
		rec.PromoteWhenCaughtUp = true
		if err := m.record(ctx, rec); err != nil {
			return err
		}
		err := m.commit(ctx, func(timeout time.Duration) raft.IndexFuture {
			return m.cfg.Raft.DemoteVoter(s.ID, p.index, timeout)
		})
		if err != nil {
			return fmt.Errorf("demote %s: %w", id, err)
		}
		return nil
	})
	return voter, err
}
