// SPDX-License-Identifier: Apache-2.0

//go:build linux

package priority

import (
	"context"
	"os"
	"runtime"
	"strconv"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
)

// Timer slack in nanoseconds, as /proc shows it. The default is the kernel's.
const sysmonSlack, defaultSlack = "1000000\n", "50000\n"

// ThrottleSysmon lets the kernel wake the Go runtime's monitor thread up to 1 ms late, until stop
// is called. That thread otherwise polls every 20 µs during system calls (contributing/adr/0014). It does
// nothing without CAP_SYS_NICE.
func ThrottleSysmon() (stop func()) {
	// The runtime starts sysmon before any other thread.
	ids := threadIDs()
	if len(ids) < 2 || ids[0] != strconv.Itoa(os.Getpid()) {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { throttle(ctx, ids[1]) })
	return func() {
		cancel()
		running.Wait()
	}
}

// throttle begins after a second, when most threads exist. Threads that sysmon starts later
// inherit its slack, so they are reset.
func throttle(ctx context.Context, sysmon string) {
	if retry.Sleep(ctx, time.Second) != nil || os.WriteFile(slackFile(sysmon), []byte(sysmonSlack), 0) != nil {
		return
	}
	defer resetSlackExcept("")
	known := 0
	for retry.Sleep(ctx, clock.InAligned(time.Second)) == nil {
		if count, _ := runtime.ThreadCreateProfile(nil); count != known {
			known = count
			resetSlackExcept(sysmon)
		}
	}
}

func resetSlackExcept(keep string) {
	for _, id := range threadIDs() {
		if slack, _ := os.ReadFile(slackFile(id)); id != keep && string(slack) == sysmonSlack {
			_ = os.WriteFile(slackFile(id), []byte(defaultSlack), 0) // the thread may have exited
		}
	}
}

func slackFile(thread string) string { return "/proc/" + thread + "/timerslack_ns" }

// threadIDs lists this process's threads, oldest first. It is empty without /proc.
func threadIDs() []string {
	dir, err := os.Open("/proc/self/task")
	if err != nil {
		return nil
	}
	defer func() { _ = dir.Close() }()
	ids, _ := dir.Readdirnames(0) // os.ReadDir would sort them
	return ids
}
