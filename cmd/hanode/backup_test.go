// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
)

func TestCheck_Backups(t *testing.T) {
	dir := t.TempDir()
	o := config.Default()
	o.NodeID, o.DataDir = "n1", filepath.Join(dir, "data")
	o.Backup = config.Backup{To: filepath.Join(dir, "backups"), Every: "0 3 * * *"}
	if err := checkOptions(t.Context(), o, io.Discard); err != nil {
		t.Error(err)
	}
	o.Backup.Unencrypted = true
	o.Backup.To, o.S3.Endpoint = "s3://bucket/prefix", "127.0.0.1:1"
	if err := checkOptions(t.Context(), o, io.Discard); err == nil || !strings.Contains(err.Error(), "S3 endpoint") {
		t.Errorf("an endpoint without a scheme: %v", err)
	}
	o.Backup.To, o.S3.Endpoint = "bucket/prefix", "http://127.0.0.1:1"
	err := checkOptions(t.Context(), o, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "is a local directory") {
		t.Errorf("a bucket without s3://: %v", err)
	}
	o.Backup.To, o.S3.Endpoint = "~/backups", ""
	err = checkOptions(t.Context(), o, io.Discard)
	if err == nil || !strings.Contains(err.Error(), "give the full path") {
		t.Errorf("an unexpanded ~: %v", err)
	}
	if made, _ := os.ReadDir(dir); len(made) > 0 {
		t.Errorf("the check created %v", made)
	}
}
