// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// script writes a command and returns its path.
func script(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "look")
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+text+"\n"), 0o700); err != nil { //nolint:gosec // it is to be run
		t.Fatal(err)
	}
	return path
}

func TestExec(t *testing.T) {
	for _, c := range []struct {
		text   string
		reach  Reach
		state  pb.InstanceState
		reason string
	}{
		{`echo "$1 $HANODE_ACTION"; cat`, Answered, ready, `chat monitor {"action":"monitor"}`},
		{"exit 8", Answered, ready, "exit code 8"},
		{"exit 7", Refused, 0, "exit code 7"},
		{"exit 9", Answered, failed, "as the primary"},
		{"echo no GPU >&2; exit 1", Answered, failed, "no GPU"},
		{"kill -9 $$", Silent, 0, "killed"},
		{"head -c 100000 /dev/zero | tr '\\0' 'x'", Answered, ready, "xxx..."},
	} {
		look := open(t, "exec", Config{Target: script(t, c.text) + " chat"}).Probe(soon(t))
		if look.Reach != c.reach || look.State != c.state || !strings.Contains(look.Reason, c.reason) {
			t.Errorf("%s: got %+v, want %q", c.text, look, c.reason)
		}
	}
	look := open(t, "exec", Config{Target: "/nowhere/look"}).Probe(soon(t))
	if look.Reach != Silent || !strings.Contains(look.Reason, "start the command") {
		t.Errorf("no such command: got %+v", look)
	}
}

// One that not even a signal ends has not answered, and there is no other one beside it.
func TestExecHangsInTheKernel(t *testing.T) {
	ended, file := make(chan struct{}), filepath.Join(t.TempDir(), "looks")
	s := open(t, "exec", Config{Target: script(t, "echo >> "+file)})
	s.(*monitor).hung.Store(&proc.HungError{Ended: ended})
	if look := s.Probe(soon(t)); look.Reach != Silent || !strings.Contains(look.Reason, "stuck in the kernel") {
		t.Errorf("got %+v", look)
	}
	if _, err := os.Stat(file); err == nil {
		t.Error("another command was started")
	}
	close(ended)
	if look := s.Probe(soon(t)); look.State != ready {
		t.Errorf("after its end: got %+v", look)
	}
}

// A command that hangs is ended with all that it has started.
func TestExecIsKilled(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	s := open(t, "exec", Config{
		Target:  script(t, fmt.Sprintf("sleep 60 & echo $! > %s; wait", file)),
		Timeout: time.Second,
	})
	if look := s.Probe(t.Context()); look.Reach != Silent || !strings.Contains(look.Reason, "timed out") {
		t.Errorf("got %+v", look)
	}
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(raw)))
	if err != nil {
		t.Fatal(err)
	}
	wait.Until(t, 5*time.Second, func() error {
		stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		if err == nil && !strings.Contains(string(stat), ") Z ") && syscall.Kill(pid, 0) == nil {
			return fmt.Errorf("process %d still runs: %s", pid, stat)
		}
		return nil
	})
}
