// SPDX-License-Identifier: Apache-2.0

//go:build unix

// Package signals is for tests: it signals processes, and waits until a stop has taken effect.
package signals

import (
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/testutil/wait"
)

// stopTimeout is for what takes milliseconds on an idle machine.
const stopTimeout = time.Minute

// Send signals a process. After SIGSTOP it also does what AwaitStop does.
func Send(tb testing.TB, pid int, sig syscall.Signal) {
	tb.Helper()
	if err := syscall.Kill(pid, sig); err != nil {
		tb.Fatalf("%v for process %d: %v", sig, pid, err)
	}
	if sig == syscall.SIGSTOP {
		AwaitStop(tb, pid)
	}
}

// AwaitStop waits until no thread of a process can run. The kernel gives SIGSTOP to one thread, and the
// others run on until that one is scheduled. On a busy machine, they can serve a request meanwhile.
func AwaitStop(tb testing.TB, pid int) {
	tb.Helper()
	wait.Until(tb, stopTimeout, func() error {
		threads, _ := procfs.AllThreads(pid) // a process that has exited has none
		for _, thread := range threads {
			stat, err := thread.Stat()
			if err == nil && stat.State != "T" && stat.State != "Z" {
				return fmt.Errorf("thread %d of the stopped process %d is in state %s", thread.PID, pid, stat.State)
			}
		}
		return nil
	})
}
