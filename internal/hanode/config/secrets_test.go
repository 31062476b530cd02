// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"slices"
	"strings"
	"testing"
)

func TestSecretVariables_HaveTheBackupsKeysOnlyIfBackupsUseThem(t *testing.T) {
	t.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	for name, test := range map[string]struct {
		options  Options
		withheld bool
	}{
		"backups":          {Options{Backup: Backup{To: "s3://b"}}, true},
		"restore":          {Options{Restore: Restore{From: "s3://b"}}, true},
		"a directory":      {Options{Backup: Backup{To: "/mnt/b"}}, false},
		"their own file":   {Options{Backup: Backup{To: "s3://b"}, S3: S3{CredentialsFile: "f"}}, false},
		"a model's values": {Options{Backup: Backup{To: "s3://b"}, FleetServer: true}, false},
	} {
		if got := test.options.SecretVariables(); slices.Contains(got, "AWS_SECRET_ACCESS_KEY") != test.withheld {
			t.Errorf("%s: got %q", name, got)
		}
	}
}

func TestCheckServerCredentials(t *testing.T) {
	t.Setenv("AWS_SECRET_ACCESS_KEY", "test")
	t.Setenv("AWS_PROFILE", "")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", "")
	o := Options{Backup: Backup{To: "s3://b"}, Child: Child{Command: []string{"vllm", "serve", "s3://weights"}}}
	if err := o.CheckServerCredentials(); err == nil || !strings.Contains(err.Error(), "AWS_SHARED_CREDENTIALS_FILE=") {
		t.Errorf("without keys of its own: %v", err)
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", "/etc/weights")
	if err := o.CheckServerCredentials(); err != nil {
		t.Error(err)
	}
}
