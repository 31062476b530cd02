// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/status/problem"
)

const (
	// accessEvery is how often a follower checks a directory, or a store that has failed.
	accessEvery = 15 * time.Second
	// shareDelay is how long a file server may hide a new file from other hosts.
	shareDelay = time.Minute
)

// CheckAccess finds out, until ctx ends, whether this node could take backups as the leader.
// Requests to a bucket cost money, so it is written to only once.
func (s *Scheduler) CheckAccess(ctx context.Context) error {
	write := true
	for {
		wait := accessEvery
		if !s.current().leading() {
			s.update(func(st *status) { st.accessSince = time.Now() })
			limited, cancel := context.WithTimeout(ctx, slowAfter)
			err := s.plan.store.CheckAccess(limited, write)
			cancel()
			s.update(func(st *status) {
				st.access = err
				st.accessSince = time.Time{}
			})
			if err == nil && backupstore.IsS3(s.plan.To) {
				write, wait = false, surveyEvery
			}
		}
		if retry.Sleep(ctx, wait) != nil {
			return nil
		}
	}
}

// accessProblems are those of a follower.
func (s *Scheduler) accessProblems(st status) []problem.Problem {
	const format = "backups to %s would fail with this node as the leader: %q"
	switch {
	case st.access != nil:
		return []problem.Problem{newProblem(problem.BackupsFailing, format, s.plan.store, st.access)}
	case !st.accessSince.IsZero() && time.Since(st.accessSince) > slowAfter:
		// No timeout ends a call to a dead file server.
		return []problem.Problem{newProblem(problem.BackupsFailing, format, s.plan.store, "it does not respond")}
	}
	return nil
}

// noteUnshared records the members whose directory lacks the last backup.
func (s *Scheduler) noteUnshared(last backupstore.Backup, members memberStores) {
	if backupstore.IsS3(s.plan.To) || last.Name == "" || time.Since(last.Created) < shareDelay {
		return
	}
	lacking := slices.DeleteFunc(slices.Clone(members.listed), func(id string) bool {
		return slices.Contains(members.holders[last.Name], id)
	})
	s.update(func(st *status) { st.unshared = strings.Join(lacking, ", ") })
}
