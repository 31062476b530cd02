// SPDX-License-Identifier: Apache-2.0

package node

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/storage/logstore"
)

// Of a large log a start reads the newest segment, and raft then all entries behind the newest
// snapshot: it panics if it cannot.
func TestOpen_RaftFindsDamage(t *testing.T) {
	t.Parallel()
	cfg := Config{NodeID: "n1", DataDir: t.TempDir(), Listen: "127.0.0.1:0", BootstrapExpect: 3}
	n, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	path := logstore.PathIn(cfg.DataDir, logstore.Segments)
	logs, err := logstore.Open(logstore.Options{Path: path, Kind: logstore.Segments})
	if err != nil {
		t.Fatal(err)
	}
	for i := range uint64(24) { // more than is read at once
		err := logs.StoreLog(&raft.Log{Index: i + 1, Term: 1, Type: raft.LogNoop, Data: make([]byte, 4<<20)})
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := logs.Close(); err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(path, "*"))
	if err != nil || len(files) < 6 {
		t.Fatal(files, err)
	}
	f, err := os.OpenFile(files[1], os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.WriteAt([]byte{1}, 9000)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	n, err = Open(cfg)
	if err == nil {
		err = n.Close()
	}
	if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), "hactl member remove") {
		t.Errorf("it does not say what to do: %v", err)
	}
}
