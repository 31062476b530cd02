// SPDX-License-Identifier: Apache-2.0

package config

import "github.com/spf13/pflag"

// Restore converts to node.RestoreConfig.
type Restore struct {
	From         string `yaml:"from"`
	Cluster      string `yaml:"cluster"`
	IdentityFile string `yaml:"identity_file"`
	Ignore       string `yaml:"ignore"`
	IfExists     bool   `yaml:"if_exists"`
}

func bindRestoreFlags(fs *pflag.FlagSet, r *Restore) {
	fs.StringVar(&r.From, "restore-from", r.From,
		"begin a new cluster from an archive or a named backup, "+
			"or from the newest good backup in a directory or s3://BUCKET/PREFIX; set it on every founder; "+
			"no effect on a node that has data or joins a cluster")
	fs.StringVar(&r.Cluster, "restore-cluster", r.Cluster,
		"ID of the cluster to restore if the backups of several compete; "+
			"clusters restored from it since then are followed")
	fs.StringVar(&r.Ignore, "restore-ignore", r.Ignore,
		"IDs of clusters whose backups a restore does not consider, comma-separated")
	fs.BoolVar(&r.IfExists, "restore-if-exists", r.IfExists,
		"restore if there is a backup in --restore-from or --backup-to, and otherwise start empty; "+
			"set it on every founder")
	fs.StringVar(&r.IdentityFile, "backup-identity-file", r.IdentityFile,
		"file with the age private keys that --restore-from decrypts backups with")
}
