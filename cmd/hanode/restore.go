// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import "github.com/spf13/pflag"

// restoreOptions converts to node.RestoreConfig.
type restoreOptions struct {
	From         string `yaml:"from"`
	Cluster      string `yaml:"cluster"`
	IdentityFile string `yaml:"identity_file"`
}

func bindRestoreFlags(fs *pflag.FlagSet, r *restoreOptions) {
	fs.StringVar(&r.From, "restore-from", r.From, "begin a new cluster from an archive, or from the newest good backup in a directory or s3://BUCKET/PREFIX; set it on every founder; no effect on a node that has data or joins a cluster")
	fs.StringVar(&r.Cluster, "restore-cluster", r.Cluster, "ID of the cluster whose backups --restore-from uses (default: the one that wrote last)")
	fs.StringVar(&r.IdentityFile, "backup-identity-file", r.IdentityFile, "file with the age private keys that --restore-from decrypts backups with")
}
