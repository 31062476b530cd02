// SPDX-License-Identifier: Apache-2.0

package lineage

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ReadLater calls read with the backups that know what was purged or revoked after an archive was
// written: the newest one of its cluster, and of each cluster that descends from that.
//
// If read finds a backup corrupt or has no key for it, the next older one takes its place. That is
// an error if the manifest shows that a purge or a revocation would be undone.
func (cs Clusters) ReadLater(archive *pb.ArchiveHeader, read func(backupstore.Backup) error) error {
	for _, c := range cs {
		if c.ID != archive.GetClusterId() && c.Ancestor(archive.GetClusterId()) == nil {
			continue
		}
		if err := c.readLater(archive, read); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) readLater(archive *pb.ArchiveHeader, read func(backupstore.Backup) error) error {
	// known describes the newest state that could be read.
	known := archive.GetSummary()
	var unreadable []backupstore.Backup
	var causes []error
	for _, b := range c.Backups {
		if c.ID == archive.GetClusterId() && b.Index <= archive.GetIndex() {
			break
		}
		err := read(b)
		if err == nil {
			known = b.Summary
			break
		}
		if !errors.Is(err, backupstore.ErrCorrupt) && !errors.Is(err, backupstore.ErrKey) {
			return err
		}
		unreadable = append(unreadable, b)
		causes = append(causes, err)
	}

	isNew := func(id string) bool { return !slices.Contains(known.GetRevoked(), id) }
	for i, b := range unreadable {
		purged := b.Summary.GetPurgeIndex() > max(archive.GetIndex(), known.GetPurgeIndex())
		if purged || slices.ContainsFunc(b.Summary.GetRevoked(), isNew) {
			return fmt.Errorf("the restore would undo a purge or a revocation that only a later backup has (%s): "+
				"if that cannot be read, delete it with 'hactl backup delete', and repeat them yourself",
				causes[i].Error())
		}
	}
	return nil
}
