// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
)

func TestBackups_MissingSettingsAndRestoreAudit(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := newCluster(t, options{nodeArgs: func(id string) []string {
		if id == "n1" {
			return []string{"--backup-to", dir}
		}
		return nil
	}})
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	eventually(t, "status to report the missing settings", func() error {
		h.run("leader", "transfer", "--to", "n2")
		r := h.run("status")
		for _, want := range []string{
			"the leader n2 has no backup settings", "will stop if n3 becomes the leader", "settings of n1",
		} {
			if !strings.Contains(r.stdout+r.stderr, want) {
				return fmt.Errorf("%q is missing: %v", want, r)
			}
		}
		return nil
	})

	archive := filepath.Join(t.TempDir(), "state.snap")
	eventually(t, "a snapshot", func() error { return exitError(h.run("snapshot", "save", archive)) })
	status, err := c.hosts[0].status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	// n3 forwards the archive to the leader, and writes the entry itself.
	follower := hactl{t, []string{"--endpoints", c.host("n3").grpc}}
	eventually(t, "a restore", func() error { return exitError(follower.run("snapshot", "restore", archive, "--yes")) })
	eventually(t, "the audit entry to name the archive", func() error {
		r := h.run("audit", "-o", "json")
		if !strings.Contains(r.stdout, "cluster_id="+status.GetHeader().GetClusterId()+" index=") {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}
