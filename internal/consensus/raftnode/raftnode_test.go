// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"log/slog"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// open starts node n1 in a new directory, until the test ends.
func open(t *testing.T, fault logstore.Fault) (*Node, error) {
	t.Helper()
	log, halted := slog.New(slog.DiscardHandler), make(chan error, 16)
	dir, err := datadir.Open(datadir.Config{
		Path:     t.TempDir(),
		NodeID:   "n1",
		LogFault: fault,
		Clock:    clock.Boot{},
		Logger:   log,
		Halt:     func(err error) { halted <- err },
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = dir.Close() }) // it may have halted
	n, err := Open(Config{
		NodeID: "n1", Dir: dir, Profile: election.Lan, Snapshot: SnapshotPolicy{Interval: time.Hour},
		Suspended: func() bool { return false }, Halted: halted, Clock: clock.Boot{}, Logger: log,
	})
	if err == nil {
		t.Cleanup(func() { _ = n.Close() })
	}
	return n, err
}

// A state machine that hangs stops the node from serving.
func TestServing_ApplyHangs(t *testing.T) {
	n, err := open(t, nil)
	if err != nil || !n.Serving() {
		t.Fatal(err)
	}
	n.applier.since.Store(1)
	if n.Serving() || n.participates() {
		t.Error("it still serves")
	}
}
