// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	bolt "go.etcd.io/bbolt"
	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// TestAStreamHoldsNothingUp, also if the process may have little address space: the file grows
// while its state is read, and what is written meanwhile is applied and flushed.
func TestAStreamHoldsNothingUp(t *testing.T) {
	const limited = "FSM_LIMITED"
	if os.Getenv(limited) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = append(os.Environ(), limited+"=1")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	limitAddressSpace(t, 8<<30)
	m := open(t, quiet(filepath.Join(t.TempDir(), "state.db")))
	defer func() { closeMachine(t, m) }()
	must(t, m, put("g", "s", "v"))
	s, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	for i := range 128 {
		must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", 50_000)))
	}
	flushed := make(chan error, 1)
	go func() { flushed <- m.flush() }()
	select {
	case err = <-flushed:
	case <-time.After(time.Minute):
		t.Error("the flush waits for the stream")
	}
	if err := errors.Join(err, s.Close()); err != nil {
		t.Error(err)
	}
}

// TestAStreamEnds also when the file outgrows its address space: bbolt then waits for all who read,
// and keeps others from beginning to.
func TestAStreamEnds(t *testing.T) {
	m := newMachine(t)
	must(t, m, put("g", "s", "v"))
	flush(t, m)
	m.mu.Lock()
	err := m.db.Close()
	if err == nil {
		m.db, err = bolt.Open(m.opts.Path, fileMode, boltOptions()) // with room for what is there
	}
	m.mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	s, err := m.BeginStream()
	if err != nil {
		t.Fatal(err)
	}
	for i := range 800 { // more than bbolt has made room for
		must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", 50_000)))
	}
	flushed, streamed := make(chan error, 1), make(chan error, 1)
	go func() { flushed <- m.flush() }()
	wait.Until(t, time.Minute, func() error {
		stacks := make([]byte, 1<<20)
		if !bytes.Contains(stacks[:runtime.Stack(stacks, true)], []byte("bbolt.(*DB).mmap(")) {
			return errors.New("nobody waits for the stream")
		}
		return nil
	})
	go func() {
		_, err := s.WriteTo(io.Discard)
		streamed <- errors.Join(err, s.Close())
	}()
	for _, done := range []chan error{streamed, flushed} {
		select {
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(time.Minute):
			t.Fatal("the stream and the flush wait for each other")
		}
	}
}

// limitAddressSpace allows this process some bytes more than it has.
func limitAddressSpace(t *testing.T, more uint64) {
	t.Helper()
	text, err := os.ReadFile("/proc/self/statm")
	if err != nil {
		t.Skip("only Linux tells: ", err)
	}
	var pages uint64
	if _, err := fmt.Sscan(string(text), &pages); err != nil {
		t.Fatal(err)
	}
	most := pages*uint64(os.Getpagesize()) + more
	if err := unix.Setrlimit(unix.RLIMIT_AS, &unix.Rlimit{Cur: most, Max: most}); err != nil {
		t.Fatal(err)
	}
}
