// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"fmt"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/backup/autobackup"
	"github.com/hastate/hastate/internal/base/input"
)

func bindBackupFlags(fs *pflag.FlagSet, b *Backup, s3 *S3) {
	fs.StringVar(&b.To, "backup-to", b.To,
		"take scheduled backups to a directory or s3://BUCKET/PREFIX; the leader takes them, so set it on every voter")
	fs.StringVar(&b.Every, "backup-every", b.Every,
		`backup schedule: a duration, hourly, daily, weekly, monthly, `+
			`or a cron expression in UTC such as "0 3 * * *" (default: `+
			autobackup.DefaultEvery+")")
	fs.IntVar(&b.Keep, "backup-keep", b.Keep,
		fmt.Sprintf("number of backups to keep (0: %d, or no limit with --backup-max-age)", autobackup.DefaultKeep))
	fs.DurationVar(&b.MaxAge, "backup-max-age", b.MaxAge,
		"remove backups older than this, except the newest good one (0: no limit)")
	fs.DurationVar(&b.Timeout, "backup-timeout", b.Timeout,
		fmt.Sprintf("timeout of one backup (0: %v)", autobackup.DefaultTimeout))
	fs.Var(input.ListValue(&b.Recipients), "backup-recipients",
		"age public keys to encrypt backups to, comma-separated")
	fs.StringVar(&s3.Endpoint, "s3-endpoint", s3.Endpoint,
		"URL of the S3 server (default: $AWS_ENDPOINT_URL_S3, $AWS_ENDPOINT_URL, or Amazon S3)")
	fs.StringVar(&s3.Region, "s3-region", s3.Region,
		"region of the S3 bucket (default: $AWS_REGION, $AWS_DEFAULT_REGION, or what the server reports)")
	fs.StringVar(&s3.Addressing, "s3-addressing", s3.Addressing,
		"S3 addressing style: path, virtual (the bucket is in the host name) or auto (default: auto)")
	fs.StringVar(&s3.CredentialsFile, "s3-credentials-file", s3.CredentialsFile,
		"AWS credentials file for backups only; its default profile replaces the credentials in the environment")
	fs.StringVar(&s3.CAFile, "s3-ca-file", s3.CAFile,
		"CA of the S3 server's certificate, PEM (default: the system CAs)")
}
