// SPDX-License-Identifier: Apache-2.0

package priority

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// TestRaise runs in a process of its own: threads cannot all be put back without leave.
func TestRaise(t *testing.T) {
	if os.Getenv("PRIORITY_TEST") == "" {
		cmd := exec.Command(os.Args[0], "-test.run=^TestRaise$", "-test.v")
		cmd.Env = append(os.Environ(), "PRIORITY_TEST=1")
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		if strings.Contains(string(out), "not allowed") {
			t.Skip("it is not allowed to raise the priority here")
		}
		return
	}
	if err := Raise(-3); errors.Is(err, unix.EACCES) || errors.Is(err, unix.EPERM) {
		t.Skip("not allowed: ", err)
	} else if err != nil {
		t.Fatal(err)
	}
	if err := Raise(5); err != nil { // it would be lower
		t.Fatal(err)
	}
	// Threads of before and after.
	for range 8 {
		done := make(chan struct{})
		defer close(done)
		started := make(chan struct{})
		go func() {
			runtime.LockOSThread()
			close(started)
			<-done
		}()
		<-started
	}
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	for _, thread := range threads {
		id, err := strconv.Atoi(thread.Name())
		if err != nil {
			t.Fatal(err)
		}
		if got, err := unix.Getpriority(unix.PRIO_PROCESS, id); err != nil || offset-got != -3 {
			t.Errorf("thread %d of %d has %d, %v", id, len(threads), offset-got, err)
		}
	}
	child := exec.Command("cat")
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := child.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	if err := Normal(child.Process.Pid); err != nil {
		t.Error(err)
	}
	got, err := unix.Getpriority(unix.PRIO_PROCESS, child.Process.Pid)
	if err != nil || offset-got != int(normal.Load()) {
		t.Errorf("the child has %d, %v", offset-got, err)
	}
	if err := errors.Join(in.Close(), child.Wait()); err != nil {
		t.Error(err)
	}
}
