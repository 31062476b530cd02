// SPDX-License-Identifier: Apache-2.0

package governor

import (
	"os"
	"runtime"
	"strconv"
	"time"
)

// monitorSlack is how much later than asked for Go's monitor thread may be woken. It lets others run while a goroutine waits in the kernel,
// and asks to look every 20 µs for as long as some do: a node that syncs its log would be interrupted ten times for each write. With this,
// a processor is held by such a call until the monitor has looked twice: 2 ms when the node is busy, 22 ms at most.
const monitorSlack = time.Millisecond

// slack is that of the timers of Go's monitor thread. The zero value has changed nothing.
type slack struct {
	monitor string
	before  []byte
	// threads is how many Go had at the last confine.
	threads int
}

// extend gives the monitor thread its slack. Without CAP_SYS_NICE nothing happens.
func (s *slack) extend() {
	thread, ok := monitorThread()
	if !ok {
		return
	}
	before, err := os.ReadFile(slackOf(thread))
	if err == nil && os.WriteFile(slackOf(thread), strconv.AppendInt(nil, monitorSlack.Nanoseconds(), 10), 0) == nil {
		s.monitor, s.before = thread, before
	}
}

// confine takes the slack from new threads: those that the monitor starts inherit it, and their timers would be late.
func (s *slack) confine() {
	if threads, _ := runtime.ThreadCreateProfile(nil); threads != s.threads {
		s.threads = threads
		s.resetAllBut(s.monitor)
	}
}

// restore gives all threads the slack of before.
func (s *slack) restore() {
	s.resetAllBut("")
	*s = slack{}
}

func (s *slack) resetAllBut(thread string) {
	if s.before == nil {
		return
	}
	threads, _ := os.ReadDir("/proc/self/task") // it was there before
	for _, t := range threads {
		if t.Name() != thread {
			_ = os.WriteFile(slackOf(t.Name()), s.before, 0) // allowed before, unless the thread has ended
		}
	}
}

func slackOf(thread string) string { return "/proc/" + thread + "/timerslack_ns" }

// monitorThread is the first that Go's runtime starts, before any other code runs. The kernel lists threads in that order.
func monitorThread() (id string, ok bool) {
	dir, err := os.Open("/proc/self/task")
	if err != nil {
		return "", false
	}
	defer func() { _ = dir.Close() }() // only read from
	threads, err := dir.Readdirnames(2)
	if err != nil || len(threads) < 2 || threads[0] != strconv.Itoa(os.Getpid()) {
		return "", false
	}
	return threads[1], true
}
