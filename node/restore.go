// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/restore"
	"github.com/hastate/hastate/internal/cluster/discovery"
	"github.com/hastate/hastate/internal/security/auth"
)

// RestoreConfig makes a new cluster begin from a backup. Give every founder the same one. It has no
// effect on a node that has data or joins an existing cluster.
type RestoreConfig struct {
	// From is an archive, one backup, a directory or s3://BUCKET/PREFIX; empty: a new cluster
	// begins empty.
	From string
	// Cluster is the ID of the cluster whose line is restored: its newest good backup, or that of
	// the cluster that was last restored from it. It may be empty if the backups form only one
	// line.
	Cluster string
	// IdentityFile has the age private keys for encrypted backups.
	IdentityFile string
	// Ignore lists the IDs of clusters whose backups are not considered, separated by commas.
	Ignore string
	// IfExists lets the cluster begin empty if no founder has a backup. From then defaults to
	// Backup.To.
	IfExists bool
}

func (c Config) restoreStore() backupstore.Config {
	store := c.S3.store()
	store.Location = c.Restore.From
	store.IdentityFile = c.Restore.IdentityFile
	if c.Restore.IfExists {
		store.Location = cmp.Or(store.Location, c.Backup.To)
	}
	return store
}

// checkRestore is not part of Validate: a node with data must start even if the key is gone.
func (c Config) checkRestore() error {
	if c.restoreStore().Location == "" {
		if c.Restore != (RestoreConfig{}) {
			return errors.New("the --restore-* options and --backup-identity-file need --restore-from, " +
				"or --restore-if-exists with --backup-to")
		}
		return nil
	}
	if _, err := backupstore.Open(c.restoreStore()); err != nil {
		return fmt.Errorf("--restore-from: %w", err)
	}
	return nil
}

// restoreFunc is nil if a new cluster begins empty.
func (n *Node) restoreFunc() discovery.RestoreFunc {
	if n.cfg.restoreStore().Location == "" {
		return nil
	}
	return (&restore.Restorer{
		Store:     n.cfg.restoreStore(),
		BackupTo:  n.cfg.Backup.To,
		ClusterID: n.cfg.Restore.Cluster,
		Ignore:    n.cfg.Restore.Ignore,
		IfExists:  n.cfg.Restore.IfExists,
		NodeID:    n.cfg.NodeID,
		Version:   n.cfg.Version,
		MutualTLS: n.cfg.nodeCertificate() != nil,
		Dir:       n.dir,
		Logger:    n.log,
		// Opened later.
		Running: func(ctx context.Context, clusterID string) bool { return n.backups.Probe(ctx, clusterID) },
		Deliver: func(ctx context.Context, request any, body io.Reader) (any, error) {
			return n.transport.Deliver(ctx, request, body) // the transport is opened later
		},
	}).Restore
}

// storeServer shows this node's backup stores to the other nodes.
func (n *Node) storeServer() restore.Server {
	return restore.Server{
		From:     n.cfg.restoreStore(),
		BackupTo: n.cfg.Backup.To,
		Waiting:  func() bool { return n.dir.Identity.ClusterID() == "" },
		Logger:   n.log,
		Authorize: func(ctx context.Context) error {
			// A node without state cannot know whether the backup enforces roles.
			if auth.HasNodeRole(n.cfg.nodeCertificate()) && rpc.CallerOf(ctx).Principal().Role != auth.Node {
				return fmt.Errorf("%w: node %s sends backups only to a certificate with the role node",
					hastate.ErrPrecondition, n.cfg.NodeID)
			}
			return nil
		},
	}
}
