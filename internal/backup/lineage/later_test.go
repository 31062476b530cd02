// SPDX-License-Identifier: Apache-2.0

package lineage

import (
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestReadLater(t *testing.T) {
	backup := func(name, cluster string, index uint64, summary *pb.BackupSummary) backupstore.Backup {
		return backupstore.Backup{Name: name, ClusterID: cluster, Index: index, Summary: summary}
	}
	for name, c := range map[string]struct {
		// newest describes the backup "a30", which is corrupt unless it is nil.
		newest  *pb.BackupSummary
		read    []string
		refused bool
	}{
		"all are good":                {read: []string{"a30", "child"}},
		"an older one has the purge":  {newest: &pb.BackupSummary{PurgeIndex: 15}, read: []string{"a20", "child"}},
		"only it has the purge":       {newest: &pb.BackupSummary{PurgeIndex: 25}, refused: true},
		"only it has the certificate": {newest: &pb.BackupSummary{Revoked: []string{"x"}}, refused: true},
	} {
		var read []string
		err := Group([]backupstore.Backup{
			backup("a10", "a", 10, nil),
			backup("a20", "a", 20, &pb.BackupSummary{PurgeIndex: 15}),
			backup("a30", "a", 30, c.newest),
			backup("child", "b", 40, &pb.BackupSummary{Ancestors: []*pb.Ancestor{{ClusterId: "a"}}}),
			backup("unrelated", "c", 50, nil),
		}).ReadLater(&pb.ArchiveHeader{ClusterId: "a", Index: 10}, func(b backupstore.Backup) error {
			if b.Name == "a30" && c.newest != nil {
				return backupstore.ErrCorrupt
			}
			read = append(read, b.Name)
			return nil
		})
		slices.Sort(read)
		if (err != nil) != c.refused || !c.refused && !slices.Equal(read, c.read) {
			t.Errorf("%s: read %q, %v", name, read, err)
		}
	}
}
