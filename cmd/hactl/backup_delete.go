// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (b *backupNoun) deleteCmd() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use: "delete [NAME...]", Short: "Delete the named backups, or all of one cluster", Args: cobra.ArbitraryArgs,
		Long: `Permanently delete the named backups, or with --cluster all backups of that cluster.
Use it for backups that hold purged sessions, and for those of a rehearsal or a predecessor.`,
		Example: "  hactl backup delete --cluster 3f2a9c1d5e7b8a60",
		RunE: func(cmd *cobra.Command, names []string) error {
			if len(names) == 0 && b.cluster == "" {
				return usagef("give the names of backups, or --cluster")
			}
			return b.delete(cmd, names, yes)
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

func (b *backupNoun) delete(cmd *cobra.Command, names []string, yes bool) error {
	var store *backupstore.Store
	var list []backupstore.Backup
	err := b.withStore(cmd, time.Minute, func(ctx context.Context, s *backupstore.Store, _ string) (err error) {
		store = s
		list, err = s.List(ctx, b.cluster)
		return err
	})
	if err != nil {
		return fmt.Errorf("list backups: %w", err)
	}
	notFound := func(what string) error {
		return adviceError{
			fmt.Errorf("%s in %s: %w", what, store, hastate.ErrNotFound),
			"nothing was deleted: see hactl backup list",
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(list, func(x backupstore.Backup) bool { return x.Name == name }) {
			return notFound(name)
		}
	}
	list = slices.DeleteFunc(list, func(x backupstore.Backup) bool {
		return len(names) > 0 && !slices.Contains(names, x.Name)
	})
	if len(list) == 0 {
		return notFound("a backup of cluster " + b.cluster)
	}
	if err := b.confirm(
		yes,
		fmt.Sprintf("permanently delete %s from %s, of which the newest is %s?",
			counted(len(list), "backup"), store, list[0].Name),
	); err != nil {
		return err
	}
	var deleted []string
	for _, backup := range slices.Backward(list) { // an interruption leaves the newest
		warning, err := b.deleteOne(cmd, store, backup)
		if err != nil {
			return adviceError{
				fmt.Errorf("deleted %d of %d backups: %w", len(deleted), len(list), err),
				"fix the cause; hactl backup list shows what is left",
			}
		}
		deleted = append(deleted, backup.Name)
		if warning != "" {
			b.notef("warning: %s", warning)
		}
	}
	return b.printValue(map[string]any{"deleted": deleted}, func(t table) {
		for _, name := range deleted {
			t.line("deleted %s", name)
		}
	})
}

func (b *backupNoun) deleteOne(
	cmd *cobra.Command,
	store *backupstore.Store,
	backup backupstore.Backup,
) (warning string, err error) {
	if !cmd.Flags().Changed("from") {
		resp, err := call(
			b.app,
			cmd,
			client.Once,
			time.Minute,
			unary(pb.NewBackupDeletionServiceClient, pb.BackupDeletionServiceClient.DeleteBackup,
				&pb.DeleteBackupRequest{Name: backup.Name}),
		)
		return resp.GetWarning(), err
	}
	ctx, cancel := b.within(cmd, time.Minute)
	defer cancel()
	err = store.Delete(ctx, backup)
	return store.Warning(), err
}
