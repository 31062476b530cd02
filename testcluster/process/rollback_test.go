// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/state/feature"
)

// TestFeatureLevels runs the released binaries beside the new ones.
func TestFeatureLevels(t *testing.T) {
	release := buildRelease(t, release010)
	t.Parallel() // after the build, which would starve the clusters of other tests
	t.Run("rollback", func(t *testing.T) { testRollback(t, release010, release) })
	t.Run("founders", func(t *testing.T) { testFounders(t, release) })
}

func TestRollbackTo020(t *testing.T) {
	release := buildRelease(t, release020)
	t.Parallel() // after the build
	testRollback(t, release020, release)
}

// highest is the highest feature level as messages show it.
var highest = fmt.Sprint(feature.Highest)

// levelLine is the status line of a cluster whose nodes all run the new binary.
func levelLine(level uint32) string {
	return fmt.Sprintf("feature level: %d (supported: n1=%[2]d, n2=%[2]d, n3=%[2]d)", level, feature.Highest)
}

// testRollback upgrades a loaded cluster, rolls it back, upgrades it again and raises the level.
func testRollback(t *testing.T, from release, release string) {
	old := filepath.Join(release, "hanode")
	u, level := &upgrade{from: from, release: release}, fmt.Sprint(from.level)
	u.cluster = newCluster(t, options{models: true, program: old, nodeArgs: func(id string) []string {
		return []string{
			"--snapshot-interval", "200ms", "--snapshot-threshold", "50", "--snapshot-trailing", "20",
			"--log-store", map[bool]string{true: "bolt", false: "segments"}[id == "n2"],
		}
	}})
	n1, n2, n3 := u.hosts[0], u.hosts[1], u.hosts[2]
	u.oldHactl("group", "set", "default", "--max-failovers", "0")
	u.writer = start(t, proc.Spec{
		Name:   "old client",
		Path:   filepath.Join(release, "oldclient"),
		Args:   u.endpoints(),
		Output: &u.acks,
	})

	u.replace(hanodePath, syscall.SIGTERM, n1, n2)
	u.takeOver(n3)
	u.newHactl(n1, 1, "the leader n3 supports only level "+level, "cluster", "upgrade", "--yes")
	u.takeOver(n1)
	u.newHactl(n2, 1, "n3 supports only level "+level, "cluster", "upgrade", "--yes")
	u.oldHactl("group", "set", "spare", "--drain", "1s", "--yes")
	u.newHactl(n1, 0, "spare", "group", "delete", "spare", "--yes") // level 1 has it, whatever the versions

	u.replace(hanodePath, syscall.SIGTERM, n3)
	u.failOver(n3)
	u.newHactl(n1, 0, "Nothing was changed", "cluster", "upgrade", "--dry-run")
	u.awaitStatus(levelLine(from.level) + "\nhint:")
	archive := filepath.Join(t.TempDir(), "archive.hasnap")
	u.newHactl(n1, 0, "bytes", "snapshot", "save", archive)
	u.oldHactl("snapshot", "inspect", archive)
	u.newHactl(n1, 0, "FEATURE LEVEL  "+level, "snapshot", "inspect", archive)
	u.awaitSnapshots()

	u.replace(old, syscall.SIGKILL, n1) // the old binary replays the log of the new one
	u.replace(old, syscall.SIGTERM, n2, n3)
	u.awaitVersions(len(u.hosts))
	u.failOver(n1)
	u.awaitSnapshots()

	u.replace(hanodePath, syscall.SIGTERM, u.hosts...)
	u.takeOver(n1)
	kill(t, n3.node)
	u.newHactl(n2, 1, "n3 is unreachable", "cluster", "upgrade", "--yes")
	u.startNode(n3)
	u.awaitVersions(0)
	u.newHactl(n2, 0, "from "+level+" to "+highest, "cluster", "upgrade", "--yes")
	u.newHactl(n3, 0, "already at feature level "+highest, "cluster", "upgrade")
	u.awaitStatus(levelLine(feature.Highest))
	u.awaitSnapshots()

	u.checkOldJoinerRefused(old)
	u.checkOldBinaryRefusesData(old, n2)
	u.checkOldBinaryRefusesData(old, n3)
	u.awaitWrites()
	send(t, u.writer, syscall.SIGTERM)
	if code := ended(t, u.writer); code != 0 {
		t.Fatalf("the old client exited with code %d:\n%s", code, u.writer.Tail())
	}
	u.checkWrites()

	u.newHactl(n1, 0, "restored", "snapshot", "restore", "--yes", archive)
	u.awaitStatus("feature level: " + highest + " ")
}

// testFounders checks the level at which a cluster starts, and that a restore does not change it.
func testFounders(t *testing.T, release string) {
	fresh := &upgrade{cluster: newCluster(t, options{})}
	fresh.newHactl(fresh.hosts[2], 0, "already at feature level "+highest, "cluster", "upgrade")
	newest := filepath.Join(t.TempDir(), "newest.hasnap")
	fresh.newHactl(fresh.hosts[0], 0, "bytes", "snapshot", "save", newest)
	fresh.newHactl(fresh.hosts[0], 0, "FEATURE LEVEL  "+highest, "snapshot", "inspect", newest)
	kill(t, fresh.hosts[0].node, fresh.hosts[1].node, fresh.hosts[2].node)

	// The same hosts without their data, and one of them on the release.
	u := &upgrade{release: release, cluster: fresh.cluster}
	n1, n3 := u.hosts[0], u.hosts[2]
	n3.program = filepath.Join(release, "hanode")
	for _, h := range u.hosts {
		h.dir = t.TempDir()
		u.startNode(h)
	}
	u.leader()
	u.oldHactl("session", "put", "key", "kept")
	u.oldHactl("snapshot", "inspect", newest)
	eventually(t, "the write on n3", func() error {
		if s, err := n3.status(t.Context()); err != nil || s.GetHeader().GetRevision() == 0 {
			return fmt.Errorf("%v, %w", s, err)
		}
		return nil
	})
	kill(t, n3.node)
	n3.program = hanodePath
	u.startNode(n3)
	u.awaitStatus(levelLine(feature.Level1))
	u.newHactl(n1, 1, "hactl cluster upgrade", "snapshot", "restore", "--yes", newest)
	u.newHactl(n1, 0, "kept", "session", "get", "key", "--value")
	level1 := filepath.Join(t.TempDir(), "level1.hasnap")
	u.newHactl(n1, 0, "bytes", "snapshot", "save", level1)
	u.newHactl(n1, 0, "restored", "snapshot", "restore", "--yes", level1)
	u.newHactl(n1, 0, "from 1 to "+highest, "cluster", "upgrade", "--yes")

	// After a crash, the level may be only in the log. The old binary stops there.
	kill(t, n3.node)
	n3.program = filepath.Join(release, "hanode")
	u.startNode(n3)
	code, out := ended(t, n3.node), n3.node.Tail()
	if code == 0 || !strings.Contains(out, "newer") || strings.Contains(out, "panic") {
		t.Errorf("the old binary exited with code %d:\n%s", code, out)
	}
	n3.program = hanodePath
	u.startNode(n3)
	u.awaitStatus("feature level: " + highest + " ")
	u.newHactl(n1, 0, "restored", "snapshot", "restore", "--yes", newest)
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

// awaitStatus waits until the status of every node contains a text.
func (u *upgrade) awaitStatus(want string) {
	u.t.Helper()
	for _, h := range u.hosts {
		eventually(u.t, fmt.Sprintf("%q in the status of %s", want, h.id), func() error {
			r := runProgram(u.t, nil, hactlPath, "status", "--endpoints", h.grpc)
			if r.code != 0 || !strings.Contains(r.stdout, want) {
				return fmt.Errorf("%v", r)
			}
			return nil
		})
	}
}

func (u *upgrade) checkOldJoinerRefused(old string) {
	refusal := fmt.Sprintf("node n4 supports only feature level %d, but the cluster is at level %d",
		u.from.level, feature.Highest)
	at := addresses(u.t, 3)
	run := func(join string) *proc.Process {
		return start(u.t, proc.Spec{Name: "old joiner", Path: old, Args: []string{
			"run", "--node-id", "n4", "--data-dir", u.t.TempDir(), "--listen", at[0], "--http-listen", at[1], "--join",
			join,
		}})
	}
	joiner := run(u.hosts[0].grpc)
	if code := ended(u.t, joiner); code == 0 || !strings.Contains(joiner.Tail(), refusal) {
		u.t.Errorf("the old joiner exited with code %d:\n%s", code, joiner.Tail())
	}
	waiting := run(at[2]) // nothing listens there
	eventually(u.t, "the refusal of member add", func() error {
		if r := u.runOldHactl("member", "add", "n4", at[0]); r.code != 1 || !strings.Contains(r.stderr, refusal) {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
	kill(u.t, waiting)
}

// checkOldBinaryRefusesData also checks that the attempt does no harm.
func (u *upgrade) checkOldBinaryRefusesData(old string, h *host) {
	send(u.t, h.node, syscall.SIGTERM)
	ended(u.t, h.node)
	before, err := os.ReadFile(filepath.Join(h.dir, "state.db"))
	if err != nil {
		u.t.Fatal(err)
	}
	h.program = old
	u.startNode(h)
	code, out := ended(u.t, h.node), h.node.Tail()
	if code == 0 || !strings.Contains(out, "state file has a newer format") || strings.Contains(out, "panic") {
		u.t.Errorf("the old binary exited with code %d:\n%s", code, out)
	}
	if after, err := os.ReadFile(filepath.Join(h.dir, "state.db")); err != nil || string(after) != string(before) {
		u.t.Errorf("the old binary changed the state file of %s: %v", h.id, err)
	}
	h.program = hanodePath
	u.startNode(h)
	u.awaitCaughtUp(h)
}
