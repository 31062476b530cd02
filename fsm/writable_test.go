// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// reopened is a machine with some sessions that has not flushed since it was opened.
func reopened(t *testing.T) *Machine {
	t.Helper()
	path := filepath.Join(memoryDir(t), "state.db")
	m := open(t, quiet(path))
	for i := range 50 {
		must(t, m, put("g", fmt.Sprint(i), strings.Repeat("before", 1000)))
	}
	closeMachine(t, m)
	return open(t, quiet(path))
}

// TestWritable_ReadersKeepTheirPages: what was begun before the first flush after a start does not
// see the pages that later ones write to. bbolt knows nothing of these readers.
func TestWritable_ReadersKeepTheirPages(t *testing.T) {
	m := reopened(t)
	defer closeMachine(t, m)
	read := func(s *StateStream) string {
		var b bytes.Buffer
		if _, err := s.WriteTo(&b); err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(memoryDir(t), "stream")
		if err := os.WriteFile(path, b.Bytes(), 0o600); err != nil {
			t.Fatal(err)
		}
		return dump(t, path)
	}
	s, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}()
	before := read(s)
	for round := range 10 {
		for i := range 50 {
			must(t, m, put("g", fmt.Sprint(i), strings.Repeat(fmt.Sprint("after", round), 1000)))
		}
		flush(t, m)
	}
	if read(s) != before {
		t.Error("the state of a stream has changed")
	}
}

// TestWritable_IsLocked from the start to the end, and no longer.
func TestWritable_IsLocked(t *testing.T) {
	t.Parallel()
	m := reopened(t)
	refused := func(when string) {
		t.Helper()
		if other, err := Open(quiet(m.opts.Path)); !errors.Is(err, ErrLocked) {
			t.Errorf("%s another one opens the file: %v", when, err)
			if err == nil {
				closeMachine(t, other)
			}
		}
	}
	refused("before the first flush")
	must(t, m, put("g", "new", "new"))
	flush(t, m)
	refused("after it")
	closeMachine(t, m)
	for range 2 { // without a flush, too
		closeMachine(t, open(t, quiet(m.opts.Path)))
	}
}

// TestWritable_TheFirstFlushWaits for what is applied again after a start.
func TestWritable_TheFirstFlushWaits(t *testing.T) {
	m := reopened(t)
	defer closeMachine(t, m)
	begin := m.flushBytes()
	must(t, m, put("g", "new", "new"))
	flush(t, m)
	later := m.flushBytes()
	if begin != replayFactor*later || later != m.opts.FlushBytes || replayFactor >= stallFactor {
		t.Errorf("%d bytes at first, %d later", begin, later)
	}
}

// TestWritable_ScrubGoesOn after the first flush has opened the file once more.
func TestWritable_ScrubGoesOn(t *testing.T) {
	m := reopened(t)
	path := m.opts.Path
	closeMachine(t, m)
	file, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	// Everywhere: the first may be what an earlier flush has left in a free page.
	if err := os.WriteFile(path, bytes.ReplaceAll(file, []byte("before"), []byte("beford")), 0o600); err != nil {
		t.Fatal(err)
	}
	options := quiet(path)
	options.quickBytes, options.slack = 1, 1<<30 // no flush reads what is damaged
	halted := make(chan error, 1)
	options.Halt = func(err error) { halted <- err }
	found, err := inspectFile(path, 1)
	if err != nil {
		t.Fatal(err)
	}
	m = open(t, options)
	defer m.Close() // it halts
	m.mu.RLock()
	old := m.db
	m.mu.RUnlock()
	if _, err := m.writable(); err != nil {
		t.Fatal(err)
	}
	m.mu.RLock()
	same := m.db == old
	m.mu.RUnlock()
	if same {
		t.Fatal("the file was not opened once more: the test shows nothing")
	}
	if _, err := m.scrubSome(0, found.unchecked); !errors.Is(err, ErrDamaged) && len(halted) == 0 {
		t.Errorf("damage is not found: %v", err)
	}
	if err := <-halted; !errors.Is(err, ErrDamaged) {
		t.Error(err)
	}
}
