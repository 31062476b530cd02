// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/state/feature"
)

// TestRollback upgrades a loaded cluster and rolls it back twice: while a lost replica of an older
// release keeps it at feature level 4, and after it has raised itself.
func TestRollback(t *testing.T) {
	older := filepath.Join(buildRelease(t, olderRelease), "hanode")
	u := startUpgrade(t, "--snapshot-interval", "200ms", "--snapshot-threshold", "50", "--snapshot-trailing", "20")
	old := filepath.Join(u.release, "hanode")
	n1, n2, n3 := u.hosts[0], u.hosts[1], u.hosts[2]
	u.addLostReplica("n4", older)

	// Failovers work without the raise, whichever version leads.
	u.replace(hanodePath, syscall.SIGTERM, n1, n2)
	awaitStatus(t, "stays at feature level 4, because node n4 is older", n1, n2)
	u.failOver(n3)
	u.failOver(n1)
	u.newHactl(n2, 1, "n4 is unreachable", "cluster", "upgrade", "--yes")
	archive := filepath.Join(t.TempDir(), "archive.hasnap")
	u.newHactl(n1, 0, "bytes", "snapshot", "save", archive)
	u.oldHactl("snapshot", "inspect", archive)
	u.newHactl(n1, 0, "FEATURE LEVEL  4", "snapshot", "inspect", archive)
	u.awaitSnapshots()
	u.replace(old, syscall.SIGKILL, n1) // the old binary replays the log of the new one

	// The level rises once nothing is in the way.
	u.replace(hanodePath, syscall.SIGTERM, n1, n3)
	u.newHactl(n1, 0, "n4", "member", "remove", "n4", "--yes")
	awaitStatus(t, levelLine(feature.Baseline), u.hosts...)
	u.newHactl(n3, 0, "already at feature level 5", "cluster", "upgrade", "--dry-run")
	u.failOver(n2)
	u.awaitSnapshots()

	u.replace(old, syscall.SIGKILL, n1)
	u.replace(old, syscall.SIGTERM, n2, n3)
	u.awaitVersions(len(u.hosts))
	u.failOver(n1)
	u.checkWrites()

	// A restore does not lower the level.
	u.newHactl(n1, 0, "restored", "snapshot", "restore", "--yes", archive)
	awaitStatus(t, levelLine(feature.Baseline), u.hosts...)
}

// addLostReplica lets a replica join, and kills it.
func (u *upgrade) addLostReplica(id, binary string) {
	at := addresses(u.t, 2)
	replica := start(u.t, proc.Spec{Name: id, Path: binary, Args: []string{
		"run", "--node-id", id, "--data-dir", u.t.TempDir(), "--listen", at[0], "--http-listen", at[1],
		"--replica", "--join", u.hosts[0].grpc,
	}})
	awaitStatus(u.t, id+"=4", u.hosts...)
	kill(u.t, replica)
}

// replace restarts nodes one at a time with another binary. Each misses writes while it is down.
func (u *upgrade) replace(program string, sig syscall.Signal, hosts ...*host) {
	for _, h := range hosts {
		send(u.t, h.node, sig)
		if code := ended(u.t, h.node); code != 0 && sig == syscall.SIGTERM {
			u.t.Fatalf("%s exited with code %d", h.id, code)
		}
		u.awaitWrites()
		h.program = program
		u.startNode(h)
		u.awaitCaughtUp(h)
	}
}

// awaitCaughtUp waits until h has applied what is committed now.
func (u *upgrade) awaitCaughtUp(h *host) {
	var committed uint64
	eventually(u.t, h.id+" catches up", func() error {
		if !h.node.Running() {
			u.t.Fatalf("%s exited:\n%s", h.id, h.node.Tail())
		}
		if committed == 0 {
			s, err := u.but(h)[0].status(u.t.Context())
			committed = s.GetCommitIndex()
			return fmt.Errorf("commit index %d, %w", committed, err)
		}
		if s, err := h.status(u.t.Context()); err != nil || s.GetAppliedIndex() < committed {
			return fmt.Errorf("applied %d of %d, %w", s.GetAppliedIndex(), committed, err)
		}
		return nil
	})
	u.leader()
	u.ready(len(u.hosts))
}

// awaitSnapshots waits until each node has taken another snapshot, which also flushes its state.
func (u *upgrade) awaitSnapshots() {
	for _, h := range u.hosts {
		list := func() []string {
			names, _ := filepath.Glob(filepath.Join(h.dir, "snapshots", "*.meta")) // the pattern is valid
			return names
		}
		before := list()
		eventually(u.t, "a snapshot on "+h.id, func() error {
			now := list()
			if !slices.ContainsFunc(now, func(name string) bool { return !slices.Contains(before, name) }) {
				return fmt.Errorf("only %v", now)
			}
			return nil
		})
	}
}

// newHactl runs the new hactl against one node and checks its exit code and output.
func (u *upgrade) newHactl(via *host, code int, want string, args ...string) {
	u.t.Helper()
	r := runProgram(u.t, nil, hactlPath, append(args, "--endpoints", via.grpc, "--timeout", "30s")...)
	if r.code != code || !strings.Contains(r.stdout+r.stderr, want) {
		u.t.Fatalf("want exit code %d and %q: %v", code, want, r)
	}
}
