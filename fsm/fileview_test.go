// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// residentKiB is how much of a file this process has mapped in memory.
func residentKiB(t *testing.T, path string) (kib int) {
	t.Helper()
	text, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Skip("only Linux tells: ", err)
	}
	in := false
	for line := range strings.Lines(string(text)) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		switch {
		case !strings.HasSuffix(name, ":"): // the first line of a mapping
			in = strings.HasSuffix(rest, path)
		case in && name == "Rss:":
			var n int
			if _, err := fmt.Sscan(rest, &n); err != nil {
				t.Fatal(err)
			}
			kib += n
		}
	}
	return kib
}

// TestSession_SlowDisk: a session is read from a disk that does not answer for some time. Others
// write and flush meanwhile, and what is read is as it was when it was asked for.
func TestSession_SlowDisk(t *testing.T) {
	m := newMachine(t)
	must(t, m, put("g", "near", "v"))
	flush(t, m)
	must(t, m, put("g", "far", "old")) // in a block of its own
	flush(t, m)
	if _, _, err := m.Session("g", "near"); err != nil {
		t.Fatal(err)
	}
	disk := m.fileView.Load()
	disk.mu.Lock()
	answers := sync.OnceFunc(disk.mu.Unlock)
	defer answers()
	read := make(chan string, 1)
	go func() {
		x, _, err := m.Session("g", "far")
		read <- fmt.Sprint(string(x.GetValue()), err)
	}()
	wait.Until(t, 10*time.Second, func() error {
		if disk.users.Load() < 2 {
			return errors.New("nobody reads")
		}
		return nil
	})
	stuck := time.AfterFunc(10*time.Second, func() {
		t.Error("nothing was applied while a session was read")
		answers()
	})
	for range 3 { // Each flush removes what the one before has swept.
		must(t, m, put("g", "far", "new"), put("g", "near", "new"))
		flush(t, m)
	}
	stuck.Stop()
	answers()
	if got := <-read; got != "old<nil>" {
		t.Errorf("read %q", got)
	}
}

// TestSession_AskedForAtOnce: the disk is not asked for each page of a session by itself. Where the
// file stays in memory it shows nothing.
func TestSession_AskedForAtOnce(t *testing.T) {
	const count, pages = 100, 12
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	defer func() { closeMachine(t, m) }()
	for i := range count {
		must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", pages*4096)))
	}
	flush(t, m)
	forget(t, m)
	before := diskFaults(t)
	for i := range count {
		if _, found, err := m.Session("g", fmt.Sprint(i)); !found || err != nil {
			t.Fatal(found, err)
		}
	}
	if waits := diskFaults(t) - before; waits > count*pages/3 {
		t.Errorf("%d waits for the disk for %d sessions of %d pages", waits, count, pages)
	}
}

// TestApply_ReadsAhead: while an entry is applied that appends to many sessions, nobody waits for
// the disk for each. Where the file stays in memory it shows nothing.
func TestApply_ReadsAhead(t *testing.T) {
	const count = 200
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, quiet(path))
	defer func() { closeMachine(t, m) }()
	var appends []*pb.Command
	for i := range count {
		id := fmt.Sprint(i)
		must(t, m, put("g", id, strings.Repeat(id, 20<<10)[:20<<10]))
		appends = append(appends, sessions(opAppend(&pb.AppendRequest{
			Group:  "g",
			Id:     id,
			Offset: 20 << 10,
			Data:   []byte("more"),
		})))
	}
	flush(t, m)
	forget(t, m)
	before := diskFaults(t)
	must(t, m, appends...)
	if waits := diskFaults(t) - before; waits > count/4 {
		t.Errorf("%d waits for the disk for %d sessions", waits, count)
	}
}

// forget takes the state file out of memory.
func forget(t *testing.T, m *Machine) {
	t.Helper()
	m.unmap()
	file, err := os.Open(m.opts.Path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = file.Close() }()
	if err := unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		t.Skip("the file cannot be taken out of memory: ", err)
	}
}

// diskFaults is how often this process has waited for a page from a disk.
func diskFaults(t *testing.T) int64 {
	t.Helper()
	var usage unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return usage.Majflt
}

// TestTheFileIsNotInMemory, as far as this process is charged for it, after a start and after a
// flush.
func TestTheFileIsNotInMemory(t *testing.T) {
	const sessions = 2 << 10 // of 1 KiB
	path := filepath.Join(t.TempDir(), "state.db")
	m := open(t, Options{Path: path, FlushInterval: time.Hour})
	defer func() { closeMachine(t, m) }()
	for i := range sessions {
		must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", 1024)))
	}
	flush(t, m)
	closeMachine(t, m)
	m = open(t, quiet(path))
	if n := residentKiB(t, path); n > 512 {
		t.Errorf("after a start: %d KiB", n)
	}

	// The first flush replaces the mapping, and the old one is closed only later.
	must(t, m, put("g", "first", "v"))
	flush(t, m)
	listed(t, m)
	if n := residentKiB(t, path); n < sessions {
		t.Fatalf("%d KiB were read: it shows nothing", n)
	}
	must(t, m, put("g", "new", "v"))
	flush(t, m)
	if n := residentKiB(t, path); n > 512 {
		t.Errorf("after a flush: %d KiB", n)
	}
}

// TestSweep_OutOfMemory: the oldest blocks are those that a host drops first. Read a page at a
// time, they made each write cost twice as much.
func TestSweep_OutOfMemory(t *testing.T) {
	const count, size = 100, 60 << 10
	options := quiet(filepath.Join(t.TempDir(), "state.db"))
	options.flushStep = flushStep // whole blocks
	m := open(t, options)
	defer closeMachine(t, m)
	var waits int64
	for range 4 {
		for i := range count {
			must(t, m, put("g", fmt.Sprint(i), strings.Repeat("v", size)))
		}
		forget(t, m)
		swept, before := m.journal.swept, diskFaults(t)
		flush(t, m)
		waits = diskFaults(t) - before
		t.Logf("%d blocks swept, %d waits", m.journal.swept-swept, waits)
	}
	if pages := int64(count * size / os.Getpagesize()); m.journal.swept == 0 || waits > max(pages/2, count) {
		t.Errorf("%d waits for the disk for %d pages, swept up to block %d", waits, pages, m.journal.swept)
	}
}
