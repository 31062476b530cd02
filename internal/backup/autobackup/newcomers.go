// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/backup/lineage"
)

// newcomerEvery bounds how long another cluster's backups go unnoticed.
const newcomerEvery = 15 * time.Second

// hasNewcomer reports whether another cluster has begun to write to a member's store since the last
// survey.
func (s *Scheduler) hasNewcomer(ctx context.Context) bool {
	st := s.current()
	if st.failure != nil { // the backoff applies
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, newcomerEvery/3)
	defer cancel()
	ids, _ := s.plan.store.Clusters(ctx) // the next survey reports a failure
	members := s.listMembers(ctx)
	s.noteUnshared(st.last, members)
	for _, c := range lineage.Group(members.backups) {
		ids[c.ID] = true
	}
	for id := range ids {
		if id != s.source.ClusterID() && st.surveyed.Find(id) == nil {
			return true
		}
	}
	return false
}
