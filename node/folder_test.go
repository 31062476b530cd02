// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func single(dir string) Config {
	return Config{NodeID: "n1", DataDir: dir, Listen: "127.0.0.1:0", BootstrapExpect: 1}
}

// refused checks that no node opens, and what is said.
func refused(t *testing.T, c Config, say ...string) {
	t.Helper()
	n, err := Open(c)
	if err == nil {
		t.Fatalf("a node opens, want %q; %v", say, n.Close())
	}
	for _, want := range say {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%q does not say %q", err, want)
		}
	}
}

func opens(t *testing.T, c Config) *Node {
	t.Helper()
	n, err := Open(c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closes(t, n) })
	return n
}

func closes(t *testing.T, n *Node) {
	t.Helper()
	if err := n.Close(); err != nil {
		t.Error(err)
	}
}

func TestFolder_BelongsToOneNode(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := opens(t, single(dir))
	// A second process is kept out as long as the first one runs, and only then.
	refused(t, single(dir), "in use by another process", "give this node its own directory")
	closes(t, n)
	closes(t, opens(t, single(dir)))

	other := single(dir)
	other.NodeID = "n2"
	refused(t, other, `belongs to node "n1", not "n2"`, "use this node's own directory")

	path := filepath.Join(dir, "node.json")
	good, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for name, test := range map[string]struct{ content, say string }{
		"empty":    {"", "is corrupt"},
		"cut off":  {string(good[:len(good)/2]), "is corrupt"},
		"not JSON": {"\x00\x01", "is corrupt"},
		"newer format": {
			strings.Replace(string(good), `"format": 2`, `"format": 99`, 1),
			"this version supports up to 2: run a newer hanode",
		},
	} {
		if err := os.WriteFile(path, []byte(test.content), 0o600); err != nil {
			t.Fatal(err)
		}
		t.Run(name, func(t *testing.T) { refused(t, single(dir), test.say) })
	}
	if err := os.WriteFile(path, good, 0o600); err != nil {
		t.Fatal(err)
	}
	opens(t, single(dir))
}

func TestFolder_CannotBeUsed(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	file := filepath.Join(dir, "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	refused(t, single(file), "create data directory")
	refused(t, single(filepath.Join(file, "below")), "create data directory")
}

// A port in use is an error of Open, and what was taken before it is given back.
func TestOpen_PortInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	}()
	dir := t.TempDir()
	c := single(dir)
	c.Listen = l.Addr().String()
	refused(t, c, "bind the gRPC port", "choose another listen address")
	c = single(dir)
	c.HTTPListen = l.Addr().String()
	refused(t, c, "bind the HTTP port", "choose another http listen address")
	n := opens(t, single(dir))
	if n.Address() == "" || strings.HasSuffix(n.Address(), ":0") || n.HTTPAddress() != "" {
		t.Fatalf("bound to %q and %q", n.Address(), n.HTTPAddress())
	}
}

// A folder that was moved or removed under a running node is a problem that people see while
// nothing is lost yet.
func TestFolder_MovedWhileItRuns(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	n := opens(t, single(dir))
	move := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
		n.dir.CheckPresent()
	}
	shown := func() bool {
		return strings.Contains(strings.Join(n.Problems(), "\n"), "was removed or moved while the node was running")
	}
	n.dir.CheckPresent()
	if shown() {
		t.Error("the folder is there")
	}
	move(dir, dir+".old")
	if !shown() {
		t.Error("it was moved away")
	}
	move(dir+".old", dir)
	if shown() {
		t.Error("it is there again")
	}
	if err := os.Remove(filepath.Join(dir, "LOCK")); err != nil {
		t.Fatal(err)
	}
	n.dir.CheckPresent()
	if shown() {
		t.Error("only its LOCK was removed")
	}
	move(filepath.Join(dir, datadir.StateFile), dir+".state")
	if !shown() {
		t.Error("it was emptied")
	}
}

// hangs blocks writes of log entries until it is closed.
type hangs chan struct{}

func (h hangs) Before(op string) error {
	if op == logstore.OpStore {
		<-h
	}
	return nil
}

// A disk that hangs may be why there is no leader, and is named then, too.
func TestProblems_DiskHangs(t *testing.T) {
	t.Parallel()
	disk := make(hangs)
	n := opens(t, Config{
		NodeID:          "n1",
		DataDir:         t.TempDir(),
		Listen:          "127.0.0.1:0",
		BootstrapExpect: 3,
		Faults:          Faults{Log: disk},
	})
	var write sync.WaitGroup
	write.Go(func() { _ = n.dir.Log.StoreLog(&raft.Log{Index: 1, Term: 1}) })
	defer write.Wait()
	defer close(disk)
	wait.Until(t, time.Minute, func() error {
		if got := strings.Join(n.Problems(), "; "); !strings.Contains(got, "a write to its data directory is stalled") {
			return fmt.Errorf("problems %q", got)
		}
		return nil
	})
}

func TestRun_StopsAlthoughTheDiskHangs(t *testing.T) {
	t.Parallel()
	disk, cfg := make(hangs), single(t.TempDir())
	cfg.BootstrapExpect, cfg.Faults.Log, cfg.Profile = 3, disk, election.Lan
	cfg.Profile.Stall = 2 * time.Second
	n := opens(t, cfg)
	var write sync.WaitGroup
	write.Go(func() { _ = n.dir.Log.StoreLog(&raft.Log{Index: 1, Term: 1}) })
	defer write.Wait()
	defer close(disk)
	var stalled *StalledError
	ctx, cancel := context.WithTimeout(t.Context(), cfg.Profile.Stall)
	defer cancel()
	err := n.Run(ctx)
	if !errors.As(err, &stalled) || stalled.What != "a Raft log write" || stalled.For < cfg.Profile.Stall {
		t.Errorf("Run returned %v", err)
	}
}
