// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// backupTimeout is the default of --timeout for commands that transfer a backup.
const backupTimeout = 30 * time.Minute

// backupNoun holds the flags of the commands that read backups.
type backupNoun struct {
	*app
	from    backupstore.Config
	cluster string
}

func (a *app) backupCmd() *cobra.Command {
	b := &backupNoun{app: a}
	now := &cobra.Command{
		Use: "now", Short: "Take a backup now", Args: cobra.NoArgs,
		Long: `Make the leader take a backup to its --backup-to location, read it back and apply retention.
The default timeout is 30m. Interrupting hactl does not stop the backup.`,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.takeBackup(cmd) },
	}
	list := &cobra.Command{
		Use: "list", Short: "List backups, newest first", Args: cobra.NoArgs,
		Long: `List backups with their recorded status: good (read back after the upload), incomplete,
corrupt, or unverified (no manifest). CURRENT is when a backup last matched the cluster's state.
Use 'hactl backup verify' to check that a backup is still good.`,
		Example: "  hactl backup list --from s3://backups/prod",
		RunE:    func(cmd *cobra.Command, _ []string) error { return b.list(cmd) },
	}
	verify := b.verifyCmd()
	restore := b.restoreCmd()
	remove := b.deleteCmd()
	for _, cmd := range []*cobra.Command{list, verify, restore, remove} {
		f := cmd.Flags()
		f.StringVar(&b.from.Location, "from", "",
			"use a directory, file or s3://BUCKET/PREFIX directly (default: "+
				"every member's --backup-to, through the leader)")
		f.StringVar(&b.cluster, "cluster", "", "only the backups of the cluster with this `ID`")
		f.StringVar(&b.from.Endpoint, "s3-endpoint", "",
			"`URL` of the S3 server (default: $AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, or Amazon S3)")
		f.StringVar(&b.from.Region, "s3-region", "",
			"region of the S3 bucket (default: $AWS_REGION, $AWS_DEFAULT_REGION, or what the server reports)")
		f.StringVar(&b.from.CAFile, "s3-ca-file", "", "PEM `file` with the CA of the S3 server's certificate")
		f.StringVar(&b.from.Addressing, "s3-addressing", "",
			"S3 addressing `style`: path, virtual (the bucket is in the host name) or auto (default: auto)")
		f.StringVar(&b.from.CredentialsFile, "s3-credentials-file", "",
			"AWS credentials `file` whose default profile replaces the credentials in the environment")
		if cmd == verify || cmd == restore {
			f.StringVar(&b.from.IdentityFile, "backup-identity-file", "",
				"`file` with the age private key; it is not sent to the cluster")
		}
	}
	restore.Flag("cluster").Usage = "the cluster with this `ID`, or the one that was last restored from it"
	return noun(
		"backup",
		"Take, list, verify, restore and delete scheduled backups",
		now,
		list,
		verify,
		restore,
		remove,
	)
}

// backupProgress prints at most one line per second to standard error.
func (a *app) backupProgress() backupstore.Progress {
	last := time.Now()
	return func(step string, done, total int64) {
		if !a.forPeople() || step == "" || time.Since(last) < time.Second {
			return
		}
		last = time.Now()
		if total > 0 {
			step = fmt.Sprintf("%s: %s of %s (%d%%)", step, mebibytes(done), mebibytes(total), 100*done/total)
		}
		a.notef("%s", step)
	}
}

func mebibytes(n int64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

func (a *app) takeBackup(cmd *cobra.Command) error {
	progress := a.backupProgress()
	resp, err := call(
		a,
		cmd,
		client.Once,
		backupTimeout,
		func(ctx context.Context, cc grpc.ClientConnInterface) (*pb.TakeBackupResponse, error) {
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			stream, err := pb.NewBackupServiceClient(cc).TakeBackup(ctx, &pb.TakeBackupRequest{})
			if err != nil {
				return nil, err
			}
			for {
				resp, err := stream.Recv()
				if err != nil || resp.GetBackup() != nil {
					return resp, err
				}
				progress(resp.GetStep(), resp.GetDoneBytes(), resp.GetTotalBytes())
			}
		},
	)
	if err != nil {
		return fmt.Errorf("take a backup: %w", err)
	}
	b := resp.GetBackup()
	return a.print(b, func(t table) {
		t.line("%s: revision %d, %d bytes, written to %s and read back",
			b.GetName(), b.GetRevision(), b.GetBytes(), resp.GetLocation())
	})
}

// storeUser works on a store. own is the ID of the cluster through which it is read, or empty with
// --from.
type storeUser func(ctx context.Context, store *backupstore.Store, own string) error

// withStore runs use on --from, or on the members' stores.
func (b *backupNoun) withStore(cmd *cobra.Command, timeout time.Duration, use storeUser) error {
	if !backupstore.IsS3(b.from.Location) &&
		cmp.Or(b.from.Endpoint, b.from.Region, b.from.CAFile, b.from.Addressing, b.from.CredentialsFile) != "" {
		return usagef("the --s3 flags need --from s3://BUCKET/PREFIX")
	}
	if cmd.Flags().Changed("from") {
		// As in a pod of the chart.
		b.from.CredentialsFile = cmp.Or(b.from.CredentialsFile, os.Getenv("HANODE_S3_CREDENTIALS_FILE"))
		store, err := backupstore.Open(b.from)
		if err != nil {
			return usageError{err}
		}
		ctx, cancel := b.within(cmd, timeout)
		defer cancel()
		return use(ctx, store, "")
	}
	return b.withMembersStore(cmd, timeout, use)
}

// withMembersStore runs use on the members' stores.
func (b *backupNoun) withMembersStore(cmd *cobra.Command, timeout time.Duration, use storeUser) error {
	// An error of use is kept from the client, which would retry or reinterpret it.
	useErr, err := call(
		b.app,
		cmd,
		client.Once,
		timeout,
		func(ctx context.Context, cc grpc.ClientConnInterface) (useErr, err error) {
			service := pb.NewBackupServiceClient(cc)
			var trailer metadata.MD
			listing, err := service.ListBackups(ctx, &pb.ListBackupsRequest{}, grpc.Trailer(&trailer))
			if err != nil {
				return nil, err
			}
			for _, member := range trailer.Get(backupstore.UnlistedKey) {
				b.notef("warning: cannot list the store of %s: unless it is shared, it may have more or newer backups",
					member)
			}
			store, useErr := backupstore.OpenRemote(
				listing.GetLocation(),
				listing.GetBackups(),
				func(ctx context.Context, name string) (func() ([]byte, error), error) {
					return backupstore.Chunks(service.ReadBackup(ctx, &pb.ReadBackupRequest{Name: name}))
				},
				b.from.IdentityFile,
			)
			if useErr == nil {
				useErr = use(ctx, store, listing.GetClusterId())
			}
			return useErr, nil
		},
	)
	return cmp.Or(err, useErr)
}

func (b *backupNoun) list(cmd *cobra.Command) error {
	resp := &pb.ListBackupsResponse{}
	err := b.withStore(cmd, time.Minute, func(ctx context.Context, store *backupstore.Store, own string) error {
		list, err := store.List(ctx, b.cluster)
		resp.Location = store.String()
		resp.ClusterId = own
		for _, backup := range list {
			resp.Backups = append(resp.Backups, backup.Proto())
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("list backups: %w", err)
	}
	return b.print(resp, func(t table) {
		if len(resp.GetBackups()) == 0 {
			t.line("no backups in %s", resp.GetLocation())
			return
		}
		// The name is last and outside the table's columns, which are shortened to fit a terminal:
		// it must stay whole.
		const format = "%-10s  %-20s  %10v  %12v  %8v  %6v  %s"
		t.line(format, "STATUS", "CURRENT", "REVISION", "BYTES", "SESSIONS", "GROUPS", "NAME")
		for _, x := range resp.GetBackups() {
			var sessions, groups any = "-", "-"
			if s := x.GetSummary(); s != nil {
				sessions = s.GetSessions()
				groups = s.GetGroups()
			}
			t.line(
				format,
				x.GetStatus(),
				cmp.Or(seconds(x.GetCurrentUnixMs()), "-"),
				x.GetRevision(),
				x.GetBytes(),
				sessions,
				groups,
				x.GetName(),
			)
		}
	})
}
