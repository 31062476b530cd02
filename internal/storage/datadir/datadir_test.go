// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"log/slog"
	"path/filepath"
	"sync"
	"testing"

	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/storage/logstore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// opens opens the directory of node n1 until closes is called or the test ends.
func opens(t *testing.T, path string) (d *Dir, closes func()) {
	t.Helper()
	d, err := Open(Config{
		Path:   path,
		NodeID: "n1",
		Clock:  clock.Boot{},
		Logger: slog.New(slog.DiscardHandler),
		Halt:   func(err error) { t.Error(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	closes = sync.OnceFunc(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(closes)
	return d, closes
}

func creates(t *testing.T, path string) {
	t.Helper()
	_, closes := opens(t, path)
	closes()
}

// TestFolder_StateIsNotedAsASnapshot, unless the log has another entry where the state ends: one
// that was never committed, behind a snapshot that was received.
func TestFolder_StateIsNotedAsASnapshot(t *testing.T) {
	for _, test := range []struct {
		name            string
		logTerm, wanted uint64
	}{{"the same entry", 3, 2}, {"another entry", 2, 0}} {
		t.Run(test.name, func(t *testing.T) {
			dir := t.TempDir()
			creates(t, dir)
			m, err := fsm.Open(fsm.Options{Path: filepath.Join(dir, StateFile)})
			if err != nil {
				t.Fatal(err)
			}
			alone := raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}}
			m.StoreConfiguration(1, alone)
			m.Apply(&raft.Log{Index: 2, Term: 3, Type: raft.LogCommand})
			if err := m.Close(); err != nil {
				t.Fatal(err)
			}
			log, err := logstore.Open(logstore.Options{
				Path:  logstore.PathIn(dir, DefaultLogStore),
				Kind:  DefaultLogStore,
				Clock: clock.Boot{},
				Halt:  func(err error) { t.Error(err) },
			})
			if err != nil {
				t.Fatal(err)
			}
			entries := []*raft.Log{
				{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(alone)},
				{Index: 2, Term: test.logTerm, Type: raft.LogCommand},
			}
			err = errors.Join(log.SetUint64([]byte("CurrentTerm"), 3), log.StoreLogs(entries), log.Close())
			if err != nil {
				t.Fatal(err)
			}
			d, _ := opens(t, dir)
			kept, err := d.Snapshots.List()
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
