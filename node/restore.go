// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/backup/restore"
	"github.com/hastate/hastate/internal/cluster/discovery"
)

// RestoreConfig makes a new cluster begin from a backup. Give every founder the same one. It has no
// effect on a node that has data or joins an existing cluster.
type RestoreConfig struct {
	// From is an archive, a directory or s3://BUCKET/PREFIX; empty: a new cluster begins empty.
	From string
	// Cluster is the ID of the cluster whose newest good backup is used; empty: the one that wrote last.
	Cluster string
	// IdentityFile has the age private keys for encrypted backups.
	IdentityFile string
}

func (c Config) restoreStore() backupstore.Config {
	store := c.S3.store()
	store.Location, store.IdentityFile = c.Restore.From, c.Restore.IdentityFile
	return store
}

// checkRestore is not part of Validate: a node with data must start even if the key is gone.
func (c Config) checkRestore() error {
	if c.Restore.From == "" {
		if c.Restore != (RestoreConfig{}) {
			return errors.New("--restore-cluster and --backup-identity-file need --restore-from")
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
	if n.cfg.Restore.From == "" {
		return nil
	}
	return (&restore.Restorer{
		Store: n.cfg.restoreStore(), ClusterID: n.cfg.Restore.Cluster, Version: n.cfg.Version, MutualTLS: n.cfg.nodeCertificate() != nil, Dir: n.dir, Logger: n.log,
		Deliver: func(ctx context.Context, request any, body io.Reader) (any, error) {
			return n.transport.Deliver(ctx, request, body) // the transport is opened later
		},
	}).Restore
}
