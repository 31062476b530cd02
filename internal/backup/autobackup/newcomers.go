// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"time"
)

// newcomerEvery bounds how long a rehearsal that writes to the same store looks like this cluster's successor.
const newcomerEvery = 15 * time.Second

// hasNewcomer reports whether another cluster has begun to write to the store since the last survey.
func (s *Scheduler) hasNewcomer(ctx context.Context) bool {
	st := s.current()
	if st.failure != nil { // the backoff applies
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, newcomerEvery/3)
	defer cancel()
	ids, _ := s.plan.store.Clusters(ctx) // the next survey reports a failure
	for id := range ids {
		if id != s.source.ClusterID() && st.surveyed.Find(id) == nil {
			return true
		}
	}
	return false
}
