// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/lineage"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// downloadLater writes to f the backups from which the leader learns what was purged and revoked
// after an archive was written. own is the running cluster, which knows that of itself.
func (b *backupNoun) downloadLater(cmd *cobra.Command, archive *pb.ArchiveHeader, own string, f *os.File) error {
	if archive.GetClusterId() == own {
		return nil
	}
	download := func(ctx context.Context, store *backupstore.Store, _ string) error {
		all, err := store.Whole().List(ctx, "")
		if errors.Is(err, backupstore.ErrManifest) { // it may be another owner's
			all, err = store.Whole().List(ctx, archive.GetClusterId())
		}
		if err != nil {
			return err
		}
		others := lineage.Group(all).Filter(func(c *lineage.Cluster) bool { return c.ID != own })
		return others.ReadLater(archive, func(later backupstore.Backup) error {
			end, err := f.Seek(0, io.SeekEnd)
			if err != nil {
				return err
			}
			if _, err := store.Whole().Read(ctx, later, f, b.backupProgress()); err != nil {
				b.notef("warning: cannot read a later backup: %v", err)
				return errors.Join(err, f.Truncate(end))
			}
			b.notef("the restore repeats the purges and revocations up to %s", later.Name)
			return nil
		})
	}

	// --from may name a copy of one backup, so the cluster's own store counts too.
	var listed string
	err := b.withMembersStore(cmd, backupTimeout, func(ctx context.Context, store *backupstore.Store, id string) error {
		listed = store.String()
		return download(ctx, store, id)
	})
	if errors.Is(err, hastate.ErrPrecondition) && strings.Contains(err.Error(), backupstore.NotConfigured) {
		err = nil
	}
	if err == nil && cmd.Flags().Changed("from") && b.from.Location != listed {
		err = b.withStore(cmd, backupTimeout, download)
	}
	if err != nil {
		return fmt.Errorf("read the later backups: %w", err)
	}
	return nil
}
