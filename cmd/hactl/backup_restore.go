// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/lineage"
)

// candidates returns the named backup, or the finished backups of one cluster, newest first.
func (b *backupNoun) candidates(
	ctx context.Context,
	store *backupstore.Store,
	own string,
	args []string,
) ([]backupstore.Backup, error) {
	if len(args) > 0 {
		own = ""
	}
	list, err := store.List(ctx, cmp.Or(b.cluster, own))
	if err != nil {
		return nil, err
	}
	list = slices.DeleteFunc(list, func(x backupstore.Backup) bool {
		return x.Status == backupstore.Incomplete || len(args) > 0 && x.Name != args[0]
	})
	if len(list) == 0 {
		return nil, adviceError{
			fmt.Errorf("%s in %s: %w", cmp.Or(strings.Join(args, ""), "a finished backup"), store, hastate.ErrNotFound),
			"see hactl backup list",
		}
	}
	heads := lineage.Group(list).Heads()
	if len(heads) != 1 {
		return nil, usagef("%s has competing backups of several clusters: give --cluster or a name: %s", store, heads)
	}
	return heads[0].Backups, nil
}

// verified is the result of verifying one backup.
type verified struct {
	Name string `json:"name"`
	OK   bool   `json:"ok"`
	// ChecksumOnly means that the backup is encrypted and no identity was given.
	ChecksumOnly bool   `json:"checksum_only"`
	Error        string `json:"error"`
}

func (b *backupNoun) verifyCmd() *cobra.Command {
	var all bool
	cmd := &cobra.Command{
		Use: "verify [NAME]", Short: "Download a backup and check it", Args: cobra.MaximumNArgs(1),
		Long: `Download, decrypt and check the newest backup, or the named one. Without --backup-identity-file,
an encrypted backup is only compared with the checksum of its upload, which does not show that
you have its key. The exit code is 1 if a backup fails. The default timeout is 30m.`,
		Example: "  hactl backup verify --all --from /mnt/backups --backup-identity-file backup.key",
		RunE: func(cmd *cobra.Command, args []string) error {
			if all && len(args) > 0 {
				return usagef("give a name or --all, not both")
			}
			return b.verify(cmd, args, all)
		},
	}
	cmd.Flags().BoolVar(&all, "all", false, "verify all backups of the cluster")
	return cmd
}

func (b *backupNoun) verify(cmd *cobra.Command, args []string, all bool) error {
	var results []verified
	var failed error
	progress := b.backupProgress()
	err := b.withStore(cmd, backupTimeout, func(ctx context.Context, store *backupstore.Store, own string) error {
		list, err := b.candidates(ctx, store, own, args)
		for _, backup := range list {
			_, err := store.Read(ctx, backup, io.Discard, progress)
			// Read reports a wrong checksum before a missing key.
			result := verified{
				Name:         backup.Name,
				ChecksumOnly: errors.Is(err, backupstore.ErrKey) && b.from.IdentityFile == "" && backup.SHA256 != "",
			}
			result.OK = err == nil || result.ChecksumOnly
			if !result.OK {
				result.Error = strings.TrimPrefix(err.Error(), backup.Name+": ")
				failed = cmp.Or(failed, err)
			}
			results = append(results, result)
			if !all {
				break
			}
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("verify backups: %w", err)
	}
	return cmp.Or(b.printValue(map[string]any{"backups": results}, func(t table) {
		for _, r := range results {
			if r.ChecksumOnly {
				t.line("%s: checksum ok; not decrypted without --backup-identity-file", r.Name)
			} else {
				t.line("%s: %s", r.Name, cmp.Or(r.Error, "ok"))
			}
		}
	}), failed)
}

func (b *backupNoun) restoreCmd() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "restore [NAME]",
		Short: "Replace sessions, groups and models with those of a backup",
		Args:  cobra.MaximumNArgs(1),
		Long: `Restore the newest good backup, or the named one, into the running cluster, as
'hactl snapshot restore' does: every primary is demoted, which aborts in-flight requests.
The backup is first decrypted into $TMPDIR and verified. The default timeout is 30m for the
download and 10m for the restore.`,
		RunE: func(cmd *cobra.Command, args []string) error { return b.restore(cmd, args, yes) },
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

func (b *backupNoun) restore(cmd *cobra.Command, args []string, yes bool) error {
	f, err := spool(strings.NewReader(""))
	if err != nil {
		return fmt.Errorf("restore a backup: %w", err)
	}
	defer func() { _ = f.Close() }()
	var name string
	err = b.withStore(cmd, backupTimeout, func(ctx context.Context, store *backupstore.Store, _ string) (err error) {
		name, err = b.download(ctx, store, args, f)
		return err
	})
	if err != nil {
		return fmt.Errorf("restore a backup: nothing was changed: %w", err)
	}
	b.notef("downloaded and verified %s", name)
	return b.restoreFile(cmd, f, name, yes)
}

// download writes the first candidate that is not corrupt to f.
func (b *backupNoun) download(
	ctx context.Context,
	store *backupstore.Store,
	args []string,
	f *os.File,
) (name string, err error) {
	// The running cluster is no default: it may be a new, empty one that has already backed itself
	// up.
	var list []backupstore.Backup
	if b.cluster != "" && len(args) == 0 {
		list, err = b.lineCandidates(ctx, store)
	} else {
		list, err = b.candidates(ctx, store, "", args)
	}
	for i, backup := range list {
		if i > 0 {
			b.notef("warning: trying an older backup: %v", err)
		}
		if _, err = store.ReadToFile(ctx, backup, f, b.backupProgress()); !errors.Is(err, backupstore.ErrCorrupt) {
			return backup.Name, err
		}
	}
	return "", err
}

// lineCandidates returns the backups of the last cluster in the line of --cluster, newest first.
func (b *backupNoun) lineCandidates(ctx context.Context, store *backupstore.Store) ([]backupstore.Backup, error) {
	all, err := store.List(ctx, "")
	if errors.Is(err, backupstore.ErrManifest) { // it may be another owner's
		b.notef("warning: cannot look for clusters that were restored from %s: %v", b.cluster, err)
	} else if err != nil {
		return nil, err
	}
	heads := lineage.Group(all).HeadsOf(b.cluster)
	switch {
	case len(heads) == 0:
		return b.candidates(ctx, store, "", nil)
	case len(heads) > 1:
		return nil, usagef(
			"several clusters continue %s: give the name of a backup from 'hactl backup list --cluster ID': %s",
			b.cluster, heads,
		)
	case heads[0].ID != b.cluster:
		b.notef("cluster %s continues as %s: to restore an earlier state, give the name of a backup", b.cluster, heads)
	}
	return heads[0].Backups, nil
}
