// SPDX-License-Identifier: Apache-2.0

package node_test

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/node"
)

func TestCheck_Restore(t *testing.T) {
	t.Parallel()
	for want, restore := range map[string]node.RestoreConfig{
		"":                         {From: "/not/mounted/yet"},
		"need --restore-from":      {Cluster: "a"},
		"s3://BUCKET/PREFIX":       {From: "gs://bucket"},
		"read the backup identity": {From: "/backups", IdentityFile: "/no/such/key"},
	} {
		cfg := node.Config{NodeID: "n1", DataDir: t.TempDir(), Listen: "127.0.0.1:0", Restore: restore}
		if err := cfg.Check(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", restore, err, want)
		}
		if err := cfg.Validate(); err != nil {
			t.Errorf("%+v: a node with data would not start: %v", restore, err)
		}
	}
}
