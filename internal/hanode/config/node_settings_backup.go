// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import "github.com/hastate/hastate/internal/backup/autobackup"

var backupSettings = []Setting{
	{
		Key:     "backup.to",
		Flag:    "backup-to",
		Implied: "no backups",
		Help: "Take scheduled backups to a directory outside --data-dir, or to s3://BUCKET/PREFIX. " +
			"The leader takes them, so use the same backup settings on every voter.",
	},
	{
		Key:     "backup.every",
		Flag:    "backup-every",
		Implied: autobackup.DefaultEvery,
		Help: "Backup schedule: a duration, hourly, daily, weekly, monthly, or a cron expression in " +
			`UTC such as "0 3 * * *".`,
	},
	{
		Key:     "backup.keep",
		Flag:    "backup-keep",
		Implied: valueText(autobackup.DefaultKeep) + ", or no limit with --backup-max-age",
		Help:    "Number of backups to keep.",
	},
	{
		Key:     "backup.max_age",
		Flag:    "backup-max-age",
		Implied: "no limit",
		Help:    "Remove backups older than this, except the newest good one.",
	},
	{
		Key:     "backup.timeout",
		Flag:    "backup-timeout",
		Implied: valueText(autobackup.DefaultTimeout),
		Help:    "Timeout of one backup.",
	},
	{
		Key:  "backup.recipients",
		Flag: "backup-recipients",
		Help: "The age public keys to encrypt backups to, comma-separated. Backups to S3 or to a " +
			"network file system need them.",
	},
	{
		Key:  "backup.unencrypted",
		Flag: "backup-unencrypted",
		Help: "Allow backups that leave this host without --backup-recipients.",
	},
	{
		Key:  "restore.from",
		Flag: "restore-from",
		Help: "Begin a new cluster from an archive or a named backup, or from the newest good backup " +
			"in a directory or s3://BUCKET/PREFIX. Use the same restore settings on every founder. " +
			"They have no effect on a node that has data or joins a cluster.",
	},
	{
		Key:  "restore.if_exists",
		Flag: "restore-if-exists",
		Help: "Restore if there is a backup in --restore-from or --backup-to, and otherwise start " +
			"empty.",
	},
	{
		Key:  "restore.cluster",
		Flag: "restore-cluster",
		Help: "ID of the cluster to restore if the backups of several compete. Clusters that were " +
			"restored from it since then are followed.",
	},
	{
		Key:  "restore.ignore",
		Flag: "restore-ignore",
		Help: "IDs of clusters whose backups a restore does not consider, comma-separated.",
	},
	{
		Key:  "restore.identity_file",
		Flag: "backup-identity-file",
		Help: "File with the age private keys that --restore-from decrypts backups with.",
	},
	{
		Key: "s3",
		Help: "How s3:// locations are reached. Credentials come from the AWS_* environment " +
			"variables, the shared credentials file, a web identity token, or the container's or " +
			"instance's role.",
	},
	{
		Key:     "s3.endpoint",
		Flag:    "s3-endpoint",
		Implied: "$AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, or Amazon S3",
		Help:    "URL of the S3 server.",
	},
	{
		Key:     "s3.region",
		Flag:    "s3-region",
		Implied: "$AWS_REGION, $AWS_DEFAULT_REGION, or what the server reports",
		Help:    "Region of the S3 bucket.",
	},
	{
		Key:     "s3.ca_file",
		Flag:    "s3-ca-file",
		Implied: "the system CAs",
		Help:    "CA of the S3 server's certificate, PEM.",
	},
	{
		Key:     "s3.addressing",
		Flag:    "s3-addressing",
		Implied: "auto",
		Help:    "S3 addressing style: path, virtual (the bucket is in the host name) or auto.",
	},
	{
		Key:  "s3.credentials_file",
		Flag: "s3-credentials-file",
		Help: "AWS credentials file for backups only. Its default profile replaces all other sources " +
			"of credentials.",
	},
}
