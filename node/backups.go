// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/backup"
	"github.com/hastate/hastate/internal/backup/autobackup"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/tasks"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// BackupConfig schedules backups. The leader takes them, so give every voter the same one.
type BackupConfig struct {
	// To is a directory or s3://BUCKET/PREFIX; empty: no backups.
	To string
	// Every is a duration or a cron expression (UTC); empty: every hour.
	Every string
	// Keep is how many backups are kept, and MaxAge for how long. Zero is no limit, but if both are
	// zero, 24 are kept. The newest good backup is always kept.
	Keep   int
	MaxAge time.Duration
	// Timeout limits one backup; 0: 30 minutes.
	Timeout time.Duration
	// Recipients are the age public keys to encrypt to; none: no encryption.
	Recipients []string
}

// S3Config says how s3:// locations are reached.
type S3Config struct {
	// Endpoint is the server's URL; empty: $AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, or Amazon S3.
	Endpoint string
	// Region is the bucket's; empty: $AWS_REGION, $AWS_DEFAULT_REGION, or what the server reports.
	Region string
	// CAFile has the CA of the server's certificate; empty: the system CAs.
	CAFile string
	// Addressing is "path" or "virtual" (the bucket is in the host name); empty or "auto": chosen
	// by the endpoint.
	Addressing string
	// CredentialsFile is an AWS credentials file whose default profile is used; empty: the usual
	// AWS sources.
	CredentialsFile string
}

func (c S3Config) store() backupstore.Config {
	return backupstore.Config{
		Endpoint:        c.Endpoint,
		Region:          c.Region,
		CAFile:          c.CAFile,
		Addressing:      c.Addressing,
		CredentialsFile: c.CredentialsFile,
	}
}

func (c Config) backupPlan() (*autobackup.Plan, error) {
	to := c.Backup.To
	if c.S3 != (S3Config{}) && filepath.IsLocal(to) && !strings.HasPrefix(to, "./") && !strings.Contains(to, ":") {
		return nil, fmt.Errorf(
			"S3 options are set, but --backup-to %q is a local directory: use s3://BUCKET/PREFIX, or an absolute path",
			to,
		)
	}
	return autobackup.NewPlan(autobackup.Settings(c.Backup), c.S3.store(), c.DataDir)
}

// openBackups adds the service behind "hactl backup", and the schedule.
func (n *Node) openBackups(archives *backup.Archives, erased func(index uint64) bool) error {
	plan, err := n.cfg.backupPlan()
	if err != nil {
		return err
	}
	n.backups = autobackup.New(
		plan,
		autobackup.NodeSource{
			Dir:        n.dir,
			Read:       n.reads.Read,
			Erased:     erased,
			Archive:    archives.Save,
			Generation: n.generation.Current,
		},
		n.log,
	)
	n.backups.Members = backupMembers{n}
	archives.Restoring = func(ctx context.Context, clusterID string) { n.backups.Probe(ctx, clusterID) }
	archives.Restored = n.backups.Trigger
	pb.RegisterBackupPeerServiceServer(n.grpcServer, n.storeServer())
	server := autobackup.Server{
		Scheduler: n.backups,
		IsLeader:  func() bool { return n.raft.State() == raft.Leader },
		NotLeader: n.notLeader,
		Forwarded: rpc.Forwarded,
	}
	pb.RegisterBackupServiceServer(n.grpcServer, server)
	pb.RegisterBackupDeletionServiceServer(n.grpcServer, server)
	if plan != nil {
		n.tasks.Add(tasks.LeaderOptional, "take backups", n.backups.Run)
		n.tasks.Add(tasks.NodeOptional, "check the backup location", n.backups.CheckAccess)
		n.tasks.Add(tasks.NodeOptional, "answer restore probes", func(ctx context.Context) error {
			return n.backups.AnswerProbes(ctx, func() bool {
				_, id := n.raft.LeaderWithID()
				return id != ""
			})
		})
	}
	return nil
}

// backupMembers implements autobackup.Members.
type backupMembers struct{ n *Node }

func (m backupMembers) Others() (ids []string) {
	for _, s := range m.n.raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) != m.n.cfg.NodeID {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// Forward uses a connection of its own, so that a download does not delay Raft.
func (m backupMembers) Forward(
	ctx context.Context,
	id string,
	call func(context.Context, grpc.ClientConnInterface) error,
) error {
	conn, err := m.n.discovery.DialMember(raft.ServerID(id))
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	return call(
		transport.Outgoing(
			rpc.MarkForwarded(ctx),
			m.n.machine.ClusterID(),
			raft.ServerID(m.n.cfg.NodeID),
			raft.ServerID(id),
		),
		conn,
	)
}
