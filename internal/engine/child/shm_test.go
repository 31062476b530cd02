// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/testutil/signals"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// mapperArgument makes the test program a server that uses shared memory.
const mapperArgument = "map-shared-memory"

// mapper is the command for runMapper.
var mapper = os.Args[0] + " " + mapperArgument

// runMapper maps the files with the given descriptors, and closes those. SIGUSR1 makes it unmap them.
func runMapper(descriptors []string) {
	unmap := make(chan os.Signal, 1)
	signal.Notify(unmap, syscall.SIGUSR1)
	var regions [][]byte
	for _, text := range descriptors {
		descriptor, _ := strconv.Atoi(text)
		region, err := syscall.Mmap(descriptor, 0, 4096, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
		if err := errors.Join(err, syscall.Close(descriptor)); err != nil {
			panic(err)
		}
		regions = append(regions, region)
	}
	for range unmap {
		for _, region := range regions {
			_ = syscall.Munmap(region)
		}
	}
}

// segmentOf returns the path of a test's file in shmDir.
func segmentOf(t *testing.T, name string) string {
	t.Helper()
	return filepath.Join(shmDir, strings.ReplaceAll(t.Name(), "/", "-")+"-"+name)
}

// awaitRecord waits until the file is recorded as the server's, or until it is not.
func (s *server) awaitRecord(path string, want bool) {
	s.t.Helper()
	wait.Until(s.t, patience, func() error {
		if stat, ok := statOwnFile(path); !ok || shmRecordOf(s.dir).has(stat.Ino) != want {
			return fmt.Errorf("%s exists: %v; want it in the record: %v", path, ok, want)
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
		"crash":         func(s *server, server int) { signals.Send(s.t, server, syscall.SIGBUS) },
		"kill":          func(s *server, _ int) { _ = s.Kill(s.t.Context(), "it hangs") },
		"killed keeper": func(s *server, _ int) { signals.Send(s.t, pid(s.t, s.dir, "keeper"), syscall.SIGKILL) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			own, ofWorker := segmentOf(t, "own"), segmentOf(t, "worker")
			s := run(t, fmt.Sprintf(`ulimit -c 0; if [ -e %[1]s ] || [ -e %[2]s ]; then touch $DIR/blocked; fi
setsid %[3]s 8 8<>%[2]s &
echo $PPID >$DIR/keeper; echo $$ >$DIR/pid; exec %[3]s 7 7<>%[1]s`, own, ofWorker, mapper), nil)
			first := pid(t, s.dir, "pid")
			s.awaitRecord(own, true)
			s.awaitRecord(ofWorker, true)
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

func TestSharedMemory_ALateMappingCountsUnderAnyName(t *testing.T) {
	t.Parallel()
	first, renamed, sign := segmentOf(t, "first"), segmentOf(t, "renamed"), segmentOf(t, "sign")
	s := run(t, fmt.Sprintf(`exec 7<>%[1]s; mv %[1]s %[2]s; %[4]s 8 7<&- 8<>%[3]s &
until [ -e $DIR/go ]; do sleep 0.01; done; exec %[4]s 7`, first, renamed, sign, mapper), nil)
	s.awaitRecord(sign, true) // so the keeper has seen the other one without a mapping
	if err := os.WriteFile(filepath.Join(s.dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wait.Until(t, 2*shmLastRescan, func() error {
		stat, _ := statOwnFile(renamed)
		_, err := os.Stat(shmRecordOf(s.dir).entry(stat.Ino))
		return err
	})
	s.stop()
	expectFile(t, renamed, false)
}

func TestSharedMemory_AFinishedFileStays(t *testing.T) {
	t.Parallel()
	index := segmentOf(t, "index")
	s := run(t, "echo $$ >$DIR/pid; exec "+mapper+" 7 7<>"+index, nil)
	s.awaitRecord(index, true)
	signals.Send(t, pid(t, s.dir, "pid"), syscall.SIGUSR1)
	s.awaitRecord(index, false)
	s.stop()
	expectFile(t, index, true)
}

func TestSharedMemory_IsRemovedAfterAPlannedStop(t *testing.T) {
	t.Parallel()
	for name, script := range map[string]string{
		"exits":            "exec %s",
		"leaves-a-worker":  "setsid %s & wait",
		"kills-its-engine": "trap 'kill -KILL $!; wait; exit 0' TERM; setsid %s & wait",
	} {
		cache := segmentOf(t, name)
		s := run(t, fmt.Sprintf(script, mapper+" 7 7<>"+cache), nil)
		s.awaitRecord(cache, true)
		if err := s.end(); err != nil {
			t.Fatal(err)
		}
		expectFile(t, cache, false)
		expectFile(t, string(shmRecordOf(s.dir)), false)
	}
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
`+mapper+` 3 3<>${P}linked &
exec 3<>${P}older 4<>${P}closed 5<>${P}handed 6<>${P}shared 7<>${P}unmapped 8<>${P}replaced 9<>${P}own
echo $$ >$DIR/pid; exec `+mapper+" 3 4 5 6 8 9", nil)

	// The keeper looks only when the server has opened them all.
	keeper := pid(t, s.dir, "keeper")
	signals.Send(t, keeper, syscall.SIGSTOP)
	_ = open("unrelated").Close()
	_ = open("closed").Close()
	_ = os.Link(path("linked"), path("link"))
	handed := open("handed")
	if err := os.WriteFile(filepath.Join(s.dir, "go"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	pid(t, s.dir, "pid")
	signals.Send(t, keeper, syscall.SIGCONT)
	for _, name := range []string{"shared", "replaced", "own"} {
		s.awaitRecord(path(name), true)
	}

	_ = handed.Close()
	open("shared")
	_ = os.Remove(path("replaced"))
	_ = open("replaced").Close()
	s.stop()
	for _, name := range []string{"older", "linked", "unrelated", "closed", "handed", "shared", "unmapped", "replaced"} {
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
