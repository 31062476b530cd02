// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// halfDeleted returns a Machine that has had 800 sessions of 10 kB, and lost 300 of them. That is
// too few for a flush to sweep.
func halfDeleted(t *testing.T) (*Machine, Options) {
	t.Helper()
	options := quiet(filepath.Join(memoryDir(t), "state.db"))
	m := open(t, options)
	must(t, m, registerModel("m", "1", digestA), report("g", "n1"))
	for i := range 800 {
		must(t, m, put("g", fmt.Sprint("s", i), strings.Repeat("v", 10_000)))
	}
	if err := m.flush(); err != nil {
		t.Fatal(err)
	}
	for i := range 300 {
		must(t, m, sessions(opDelete(deletion("g", fmt.Sprint("s", 2*i)))))
	}
	return m, options
}

func TestReclaim_ShrinksFileInUse(t *testing.T) {
	m, options := halfDeleted(t)
	want := hashOf(t, m)
	stream, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}

	if err := m.Reclaim(t.Context()); err != nil {
		t.Fatal(err)
	}
	usage, err := m.Usage()
	if err != nil || usage.Sessions < 5_000_000 || usage.File > 6_500_000 {
		t.Errorf("usage is %+v, %v: want 5 MB of sessions, in a file that had 8 MB", usage, err)
	}
	if hashOf(t, m) != want {
		t.Error("the state has changed")
	}
	if _, err := stream.WriteTo(io.Discard); errors.Join(err, stream.Close()) != nil {
		t.Errorf("a stream of the old file: %v", err)
	}

	// The new file takes flushes and erasures, and is the one that the next start finds.
	must(t, m, put("g", "new", "v"))
	if err := m.EraseDeleted(t.Context()); err != nil {
		t.Fatal(err)
	}
	want = hashOf(t, m)
	closeMachine(t, m)
	m = open(t, options)
	defer closeMachine(t, m)
	if hashOf(t, m) != want {
		t.Error("the state differs after a restart")
	}
}

func TestReclaim_GivesWay(t *testing.T) {
	m, options := halfDeleted(t)
	defer closeMachine(t, m)
	want := hashOf(t, m)
	canceled, cancel := context.WithCancel(t.Context())
	cancel()

	m.flushing.Lock()
	errCanceled := m.rewriteFile(canceled)
	m.behind.Store(true)
	errBehind := m.rewriteFile(t.Context())
	m.flushing.Unlock()

	if !errors.Is(errCanceled, context.Canceled) || !errors.Is(errBehind, ErrWritesWaiting) {
		t.Errorf("got %v and %v", errCanceled, errBehind)
	}
	if _, err := os.Stat(newPath(options.Path)); err == nil || hashOf(t, m) != want {
		t.Error("the copy is left, or the state has changed")
	}
}

func TestStoredBytes(t *testing.T) {
	m := open(t, quiet(filepath.Join(memoryDir(t), "state.db")))
	defer closeMachine(t, m)
	must(t, m, put("g", "s", strings.Repeat("v", 1000)))
	inMemory := m.StoredBytes("g", "s")
	if err := m.flush(); err != nil {
		t.Fatal(err)
	}
	if inFile := m.StoredBytes("g", "s"); inMemory < 1000 || inFile < inMemory-1 || inFile > inMemory+1 {
		t.Errorf("%d bytes in memory, %d in the file", inMemory, inFile)
	}
	must(t, m, sessions(opDelete(deletion("g", "s"))))
	if got := m.StoredBytes("g", "s") + m.StoredBytes("g", "other"); got != 0 {
		t.Errorf("missing sessions have %d bytes", got)
	}
}
