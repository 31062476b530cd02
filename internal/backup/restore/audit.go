// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"fmt"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// undone says what a restore of b takes back from the newest backups of its line.
func undone(b backupstore.Backup, newest []backupstore.Backup) (notes []string) {
	for _, n := range newest {
		if n.Index > b.Index {
			notes = append(notes, "changes up to the newer backup "+n.Name)
		}
	}
	slices.Sort(notes)
	return slices.Compact(notes)
}

// auditEntries records a restore and what it has undone.
func (r *Restorer) auditEntries(b backupstore.Backup, notes []string) []*pb.AuditEntry {
	entry := func(action, target string) *pb.AuditEntry {
		return &pb.AuditEntry{
			UnixMs:  time.Now().UnixMilli(),
			Who:     r.NodeID,
			Role:    "node",
			Node:    r.NodeID,
			Action:  action,
			Target:  target,
			Outcome: "OK",
		}
	}
	entries := []*pb.AuditEntry{
		entry(
			"Startup/Restore",
			fmt.Sprintf("cluster_id=%s index=%d created_unix_ms=%d name=%q",
				b.ClusterID, b.Index, b.Created.UnixMilli(), b.Name),
		),
	}
	for _, note := range notes {
		entries = append(entries, entry("Startup/RestoreUndid", note))
	}
	return entries
}
