// SPDX-License-Identifier: Apache-2.0

package node

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/clock"
	"github.com/hastate/hastate/internal/logstore"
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
		"empty":        {"", "is corrupt"},
		"cut off":      {string(good[:len(good)/2]), "is corrupt"},
		"not JSON":     {"\x00\x01", "is corrupt"},
		"newer format": {strings.Replace(string(good), `"format": 2`, `"format": 99`, 1), "this version supports up to 2: run a newer hanode"},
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

// A file is replaced whole, and what cannot be written changes nothing.
func TestWriteFileSynced(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "f")
	for _, content := range []string{"first, and longer", "second"} {
		if err := writeFileSynced(path, []byte(content)); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != content {
			t.Fatalf("got %q, %v", got, err)
		}
	}
	if _, err := os.Stat(path + ".tmp"); !errors.Is(err, fs.ErrNotExist) {
		t.Fatalf("the file aside is left: %v", err)
	}
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Fatalf("mode %v, %v", info.Mode(), err)
	}
	// The file aside cannot be made.
	if err := os.Mkdir(path+".tmp", 0o700); err != nil {
		t.Fatal(err)
	}
	if err := writeFileSynced(path, []byte("third")); err == nil {
		t.Fatal("written through a folder")
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != "second" {
		t.Fatalf("after a failed write: %q, %v", got, err)
	}
	if err := writeFileSynced(filepath.Join(dir, "none", "f"), nil); err == nil {
		t.Fatal("written into a folder that is not there")
	}
}

func TestIdentity(t *testing.T) {
	dir := t.TempDir()
	id, err := openIdentity(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(id.Pin("c1"), id.Pin("c1")); err != nil {
		t.Fatal(err)
	}
	if err := id.Pin("c2"); err == nil || !strings.Contains(err.Error(), "belongs to cluster c1, not c2") {
		t.Fatalf("moved to another cluster: %v", err)
	}
	for _, test := range []struct {
		node, address string
		news          bool
	}{
		{"n2", "a:1", true}, {"n2", "a:1", false}, {"n2", "a:2", true}, {"n3", "", false}, {"n1", "me:1", false},
	} {
		if news, err := id.Learn(test.node, test.address); news != test.news || err != nil {
			t.Errorf("learn %s at %q: %v, %v", test.node, test.address, news, err)
		}
	}
	// It is all there after a restart.
	again, err := openIdentity(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if a, ok := again.Address("n2"); again.ClusterID() != "c1" || !ok || a != "a:2" {
		t.Fatalf("after a restart: cluster %q, n2 at %q", again.ClusterID(), a)
	}
	if err := again.Forget("n2"); err != nil {
		t.Fatal(err)
	}
	if _, ok := again.Address("n2"); ok || len(again.Addresses()) != 0 {
		t.Fatal("forgotten and still known")
	}
}

// TestFolder_StateIsNotedAsASnapshot, unless the log has another entry where the state ends: one that
// was never committed, behind a snapshot that was received.
func TestFolder_StateIsNotedAsASnapshot(t *testing.T) {
	for _, test := range []struct {
		name            string
		logTerm, wanted uint64
	}{{"the same entry", 3, 2}, {"another entry", 2, 0}} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			closes(t, opens(t, single(dir)))
			m, err := fsm.Open(fsm.Options{Path: filepath.Join(dir, stateFile)})
			if err != nil {
				t.Fatal(err)
			}
			alone := raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}}
			m.StoreConfiguration(1, alone)
			m.Apply(&raft.Log{Index: 2, Term: 3, Type: raft.LogCommand})
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			log, err := logstore.Open(logstore.Options{Path: logstore.PathIn(dir, DefaultLogStore), Kind: DefaultLogStore, Clock: clock.Boot{}, Halt: func(err error) { t.Error(err) }})
			if err != nil {
				t.Fatal(err)
			}
			entries := []*raft.Log{{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(alone)}, {Index: 2, Term: test.logTerm, Type: raft.LogCommand}}
			if err := errors.Join(log.SetUint64([]byte("CurrentTerm"), 3), log.StoreLogs(entries), log.Close()); err != nil {
				t.Fatal(err)
			}
			kept, err := opens(t, single(dir)).snapshots.List()
			if err != nil {
				t.Fatal(err)
			}
			var noted uint64
			if len(kept) > 0 {
				noted = kept[0].Index
			}
			if noted != test.wanted {
				t.Errorf("the newest snapshot is at %d, want %d", noted, test.wanted)
			}
		})
	}
}

// A folder that was moved or removed under a running node is a problem that people see while nothing is lost yet.
func TestFolder_MovedWhileItRuns(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	n := opens(t, single(dir))
	move := func(from, to string) {
		t.Helper()
		if err := os.Rename(from, to); err != nil {
			t.Fatal(err)
		}
		n.lookForFolder()
	}
	shown := func() bool {
		return strings.Contains(strings.Join(n.Problems(), "\n"), "was removed or moved while the node was running")
	}
	n.lookForFolder()
	if shown() {
		t.Error("the folder is there")
	}
	if move(dir, dir+".old"); !shown() {
		t.Error("it was moved away")
	}
	if move(dir+".old", dir); shown() {
		t.Error("it is there again")
	}
	if err := os.Remove(filepath.Join(dir, "LOCK")); err != nil {
		t.Fatal(err)
	}
	if n.lookForFolder(); shown() {
		t.Error("only its LOCK was removed")
	}
	if move(filepath.Join(dir, stateFile), dir+".state"); !shown() {
		t.Error("it was emptied")
	}
}
