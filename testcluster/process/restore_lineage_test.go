// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/security/auth"
)

// rebuild loses all data directories, and starts the nodes with more arguments.
func (d *disaster) rebuild(args ...string) {
	kill(d.t, d.hosts[0].node, d.hosts[1].node, d.hosts[2].node)
	for _, h := range d.hosts {
		h.dir = d.t.TempDir()
	}
	d.start(args, d.hosts...)
}

// awaitOutput repeats a command until it succeeds and prints a text.
func (h hactl) awaitOutput(text string, args ...string) {
	h.t.Helper()
	eventually(h.t, fmt.Sprintf("%q from hactl %v", text, args), func() error {
		if r := h.run(args...); r.code != 0 || !strings.Contains(r.stdout, text) {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// Each node has its own backup directory, and the flags stay as the last incident left them.
func TestRestoreFrom_FollowsTheLine(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	d := &disaster{base: map[string][]string{}}
	d.cluster = newCluster(t, options{nodeArgs: func(id string) []string {
		return []string{"--backup-to", filepath.Join(dir, id), "--restore-if-exists"}
	}})
	for _, h := range d.hosts {
		d.base[h.id] = h.nodeArgs[:len(h.nodeArgs)-1]
	}
	h := hactl{t, []string{"--endpoints", strings.Join(d.endpoints(), ",")}}
	saveOn := func(id, value string) (cluster string) {
		eventually(t, id+" leads", func() error {
			if d.leader().id != id {
				return fmt.Errorf("%v", h.run("leader", "transfer", "--to", id))
			}
			return nil
		})
		h.ok("session", "put", "s", value)
		cluster, _ = h.json("backup", "now")["cluster_id"].(string)
		return cluster
	}
	holds := func(value string) { h.awaitOutput(value, "session", "get", "s", "--value") }
	saveOn("n1", "old")
	first := saveOn("n3", "new")
	d.rebuild("--restore-if-exists")
	holds("new")
	h.awaitOutput("Startup/Restore", "audit", "-o", "json")
	second := saveOn("n2", "second")

	d.rebuild()
	empty := saveOn("n2", "empty start")
	h.awaitOutput("backups-not-restored", "status")
	d.rebuild("--restore-if-exists", "--restore-cluster", first)
	d.waiting("sessions: 1, restored from")
	d.rebuild("--restore-if-exists", "--restore-cluster", second)
	holds("second")
	h.awaitOutput(empty, "audit", "-o", "json")
	saveOn("n2", "third")
	d.rebuild("--restore-if-exists", "--restore-cluster", second)
	holds("third")

	h.ok("session", "put", "purged", "private", "--label", "user=42")
	saveOn("n2", "fourth")
	h.fails(2, []string{"--yes"}, "backup", "delete", "--cluster", empty)
	h.says([]string{"deleted"}, "backup", "delete", "--cluster", empty, "--yes")
	// A restore into an empty cluster that is already running continues the line too.
	d.rebuild()
	saveOn("n1", "empty start")
	h.ok("session", "purge", "--label", "user=42")
	if r := h.run("backup", "restore", "--cluster", first, "--yes"); r.code != 0 {
		t.Fatal(r)
	}
	h.fails(1, nil, "session", "get", "purged")
	holds("fourth") // from the directory of n2
	saveOn("n1", "fifth")
	d.rebuild("--restore-if-exists")
	holds("fifth")
}

func TestBackupRestore_AfterATotalLossRepeatsAPurge(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	d := &disaster{base: map[string][]string{}}
	d.cluster = newCluster(t, options{nodeArgs: func(string) []string { return []string{"--backup-to", dir} }})
	for _, h := range d.hosts {
		d.base[h.id] = h.nodeArgs
	}
	h := hactl{t, []string{"--endpoints", strings.Join(d.endpoints(), ",")}}
	h.ok("session", "put", "kept", "public", "--label", "user=7")
	h.ok("session", "put", "purged", "private", "--label", "user=42")
	before, _ := h.json("backup", "now")["name"].(string)
	h.ok("session", "purge", "--label", "user=42")
	h.ok("backup", "now")

	d.rebuild()
	h.awaitOutput("backups-not-restored", "status")
	if r := h.run("backup", "restore", before, "--yes"); r.code != 0 {
		t.Fatal(r)
	}
	if out := h.ok("session", "list"); !strings.Contains(out, "kept") || strings.Contains(out, "purged") {
		t.Errorf("the sessions are:\n%s", out)
	}
	if out := h.ok("status"); strings.Contains(out, "backups-not-restored") {
		t.Errorf("after the restore:\n%s", out)
	}
}

func TestBackup_SeesTheStoresOfFollowers(t *testing.T) {
	t.Parallel()
	dir, ca := t.TempDir(), newRoleAuthority(t)
	ca.issueRole("admin", auth.Admin)
	c := newCluster(t, options{dial: ca.dialAs("admin"), nodeArgs: func(id string) []string {
		ca.issueRole(id, auth.Node)
		return append(ca.flagsOf(id), "--backup-to", filepath.Join(dir, id))
	}})
	h := hactl{t, append(ca.flagsOf("admin"), "--endpoints", strings.Join(c.endpoints(), ","))}
	follower := c.but(c.leader())[0]
	const foreign = "cb9bfba6fcee4a2b"
	err := os.CopyFS(filepath.Join(dir, follower.id), os.DirFS("../../internal/backup/restore/testdata/level3"))
	if err != nil {
		t.Fatal(err)
	}
	h.ok("backup", "now")
	h.awaitOutput(foreign, "status")
	h.awaitOutput(": ok", "backup", "verify", "--cluster", foreign)
	h.says([]string{"deleted"}, "backup", "delete", "--cluster", foreign, "--yes")
	if out := h.ok("backup", "list"); strings.Contains(out, foreign) {
		t.Errorf("after the deletion: %s", out)
	}
	kill(t, follower.node)
	r := h.run("backup", "list")
	if r.code != 0 || !strings.Contains(r.stderr, "cannot list the store of node "+follower.id) {
		t.Errorf("want a warning: %v", r)
	}
}
