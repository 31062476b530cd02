// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"context"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

// AnswerProbes tells restores that this cluster is running, until ctx ends. Followers answer too
// if the store is a directory, which the leader may not share.
func (s *Scheduler) AnswerProbes(ctx context.Context, hasLeader func() bool) error {
	for retry.Sleep(ctx, clock.InAligned(backupstore.ProbeInterval)) == nil {
		leading := s.current().leading()
		if !leading && (backupstore.IsS3(s.plan.To) || !hasLeader()) {
			continue
		}
		if s.plan.store.AnswerProbe(ctx, s.source.ClusterID()) {
			s.log.Warn("another cluster is restoring a backup of this one and backs up to the same location",
				"location", s.plan.store.String())
			s.Trigger()
		}
	}
	return nil
}

// Probe reports whether another cluster, whose backup is about to be restored, still runs and uses
// this node's store. That cluster then takes a backup, which shows that it was not replaced.
func (s *Scheduler) Probe(ctx context.Context, clusterID string) bool {
	if s.plan == nil || clusterID == s.source.ClusterID() {
		return false
	}
	running, err := s.plan.store.Probe(ctx, clusterID)
	if err != nil {
		s.log.Warn("cannot check whether the backup's cluster is still running", "old_cluster", clusterID, "error", err)
	} else if running {
		s.log.Warn("the backup's cluster is still running, so this one is a copy and not its successor: "+
			"give it its own --backup-to",
			"old_cluster", clusterID)
	}
	return running
}
