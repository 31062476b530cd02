// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// segmentOf returns the path of a test's file in shmDir.
func segmentOf(t *testing.T, name string) string {
	t.Helper()
	return filepath.Join(shmDir, strings.ReplaceAll(t.Name(), "/", "-")+"-"+name)
}

// awaitRecord waits until the file is recorded as the server's.
func (s *server) awaitRecord(path string) {
	s.t.Helper()
	wait.Until(s.t, patience, func() error {
		if stat, ok := statOwnFile(path); !ok || !shmRecordOf(s.dir).has(stat.Ino) {
			return fmt.Errorf("%s is not recorded", path)
		}
		return nil
	})
}

// stop kills the server, and waits until its node has cleaned up.
func (s *server) stop() {
	s.t.Helper()
	s.Leave()
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	if err := errors.Join(s.Kill(ctx, "it hangs"), s.end()); err != nil {
		s.t.Fatal(err)
	}
}

func expectFile(t *testing.T, path string, want bool) {
	t.Helper()
	if _, err := os.Lstat(path); (err == nil) != want {
		t.Errorf("%s exists: %v, want %v", path, err == nil, want)
	}
}

func TestSharedMemory_IsRemovedBeforeTheNextStart(t *testing.T) {
	t.Parallel()
	for name, crash := range map[string]func(s *server, server int){
		"crash":         func(s *server, server int) { signalTo(s.t, server, syscall.SIGBUS) },
		"kill":          func(s *server, _ int) { _ = s.Kill(s.t.Context(), "it hangs") },
		"killed keeper": func(s *server, _ int) { signalTo(s.t, pid(s.t, s.dir, "keeper"), syscall.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			own, ofWorker := segmentOf(t, "own"), segmentOf(t, "worker")
			s := run(t, fmt.Sprintf(`ulimit -c 0; if [ -e %[1]s ] || [ -e %[2]s ]; then touch $DIR/blocked; fi
exec 7<>%[1]s; setsid sleep 1000 8<>%[2]s &
echo $PPID >$DIR/keeper; echo $$ >$DIR/pid; exec sleep 1000`, own, ofWorker), nil)
			first := pid(t, s.dir, "pid")
			s.awaitRecord(own)
			s.awaitRecord(ofWorker)
			crash(s, first)
			pidAfter(t, s.dir, "pid", first)
			expectFile(t, filepath.Join(s.dir, "blocked"), false)
		})
	}
}

func TestSharedMemory_IsRemovedByTheNextNode(t *testing.T) {
	t.Parallel()
	left, mark := segmentOf(t, "left"), t.TempDir()
	err := os.WriteFile(left, nil, 0o600)
	stat, _ := statOwnFile(left)
	if err := errors.Join(err, shmRecordOf(mark).add(stat.Ino)); err != nil {
		t.Fatal(err)
	}
	s := run(t, "exec sleep 1000", func(c *Config) { c.Mark = mark })
	s.phase(Running, 1)
	expectFile(t, left, false)
	expectFile(t, string(shmRecordOf(mark)), false)
}

func TestSharedMemory_AMappingCountsUnderAnyName(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("python3"); err != nil {
		t.Skip("it needs python3")
	}
	first, renamed := segmentOf(t, "first"), segmentOf(t, "renamed")
	s := run(t, `exec python3 -c "
import ctypes, mmap, os, time
fd = os.open('`+first+`', os.O_CREAT | os.O_RDWR)
os.ftruncate(fd, 4096)
ctypes.CDLL(None).mmap(None, ctypes.c_size_t(4096), 3, mmap.MAP_SHARED, fd, ctypes.c_long(0))
os.close(fd)
os.rename('`+first+`', '`+renamed+`')
time.sleep(1000)"`, nil)
	s.awaitRecord(renamed)
	s.stop()
	expectFile(t, renamed, false)
}

func TestSharedMemory_OthersFilesStay(t *testing.T) {
	t.Parallel()
	path := func(name string) string { return segmentOf(t, name) }
	open := func(name string) *os.File {
		file, err := os.OpenFile(path(name), os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = file.Close() })
		return file
	}
	_ = open("older").Close()
	_ = open("linked").Close()
	s := run(t, `P=`+path("")+`; echo $PPID >$DIR/keeper
until [ -e $DIR/go ]; do sleep 0.01; done
sleep 1000 3<>${P}linked &
exec 3<>${P}older 4<>${P}closed 5<>${P}handed 6<>${P}shared 7>${P}written 8<>${P}replaced 9<>${P}own
echo $$ >$DIR/pid; exec sleep 1000`, nil)

	// The keeper looks only when the server has opened them all.
	keeper := pid(t, s.dir, "keeper")
	signalTo(t, keeper, syscall.SIGSTOP)
	_ = open("unrelated").Close()
	_ = open("closed").Close()
	_ = os.Link(path("linked"), path("link"))
	handed := open("handed")
	if err := os.WriteFile(filepath.Join(s.dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	pid(t, s.dir, "pid")
	signalTo(t, keeper, syscall.SIGCONT)
	for _, name := range []string{"shared", "replaced", "own"} {
		s.awaitRecord(path(name))
	}

	_ = handed.Close()
	open("shared")
	_ = os.Remove(path("replaced"))
	_ = open("replaced").Close()
	s.stop()
	for _, name := range []string{"older", "linked", "unrelated", "closed", "handed", "shared", "written", "replaced"} {
		expectFile(t, path(name), true)
	}
	expectFile(t, path("own"), false)
}

func TestSharedMemory_ARecordThatOthersCanWriteIsIgnored(t *testing.T) {
	t.Parallel()
	file, mark := segmentOf(t, "file"), t.TempDir()
	record := shmRecordOf(mark)
	err := os.WriteFile(file, nil, 0o600)
	stat, _ := statOwnFile(file)
	if err := errors.Join(err, record.add(stat.Ino), os.Chmod(string(record), 0o777)); err != nil {
		t.Fatal(err)
	}
	run(t, "exec sleep 1000", func(c *Config) { c.Mark = mark }).phase(Running, 1)
	expectFile(t, file, true)
}

// After an upgrade, the node reads what a keeper of the last release has recorded.
func TestFixture_SharedMemoryRecord(t *testing.T) {
	got, _ := filepath.Rel(shmDir, shmRecordOf("n1 /data").entry(7))
	if want := "hastate-segments-2b8adbb6921176e3/7"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
