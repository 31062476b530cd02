// SPDX-License-Identifier: Apache-2.0

package governor

import (
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A process is idle after ten quiet seconds, and busy at the first that is not.
func TestLoad(t *testing.T) {
	var l load
	now, used := time.Unix(1000, 0), time.Hour
	second := func(cpu time.Duration) bool {
		now, used = now.Add(time.Second), used+cpu
		return l.quietUntil(now, used)
	}
	for i := range calm {
		if second(15 * time.Millisecond) {
			t.Fatalf("idle at look %d, the first of which has nothing to compare with", i+1)
		}
	}
	if !second(49 * time.Millisecond) {
		t.Fatal("still busy after ten quiet seconds")
	}
	if second(50 * time.Millisecond) {
		t.Fatal("idle with 5 % of a processor")
	}
	for i := range calm - 1 {
		if second(0) {
			t.Fatalf("idle again after %d s", i+1)
		}
	}
	if !second(0) {
		t.Fatal("still busy after ten more")
	}
	// A look that comes late is about a longer time.
	now, used = now.Add(9*time.Second), used+400*time.Millisecond
	if !l.quietUntil(now, used) {
		t.Fatal("busy with 4.4 % of a processor")
	}
}

// slacks are the timer slacks of all threads, by thread.
func slacks(t *testing.T) map[string]string {
	t.Helper()
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for _, thread := range threads {
		value, err := os.ReadFile(filepath.Join("/proc", thread.Name(), "timerslack_ns"))
		if os.IsPermission(err) {
			t.Skip("it is not allowed to see the timer slack of a thread here")
		}
		all[thread.Name()] = strings.TrimSpace(string(value)) // a thread that has ended has none
	}
	return all
}

// The monitor takes its time from the start, no other thread keeps that, and all is as it was afterwards.
func TestStart_Slack(t *testing.T) {
	monitor, ok := monitorThread()
	if !ok {
		t.Fatal("no monitor thread")
	}
	usual := slacks(t)[monitor]
	await := func(late ...string) {
		t.Helper()
		for deadline := time.Now().Add(20 * time.Second); ; <-time.After(10 * time.Millisecond) {
			all := slacks(t)
			maps.DeleteFunc(all, func(_, value string) bool { return value == usual || value == "" })
			if slices.Equal(slices.Sorted(maps.Keys(all)), late) {
				return
			}
			if time.Now().After(deadline) {
				t.Fatalf("threads with another slack: %v, want %v", all, late)
			}
		}
	}
	stop := sync.OnceFunc(Start(func() bool { return false }))
	defer stop()
	await(monitor)

	// More threads than there were, as if the monitor had started them.
	var begun, ended sync.WaitGroup
	end := make(chan struct{})
	defer ended.Wait()
	defer close(end)
	for range 2 {
		for range len(slacks(t)) {
			begun.Add(1)
			ended.Go(func() {
				runtime.LockOSThread()
				defer runtime.UnlockOSThread()
				if err := unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(monitorSlack), 0, 0, 0); err != nil {
					t.Error(err)
				}
				begun.Done()
				<-end
			})
		}
		begun.Wait()
		await(monitor)
	}
	stop()
	await()
}

// An idle process has one processor only while it may rest.
func TestGovernor_MayRest(t *testing.T) {
	processors := runtime.GOMAXPROCS(0)
	if processors < 2 {
		t.Skip("there is one processor")
	}
	var g governor
	defer g.busy()
	now := time.Unix(1000, 0)
	for i, c := range []struct {
		mayRest bool
		want    int
	}{{false, processors}, {true, 1}, {false, processors}, {true, 1}} {
		for range 2 * calm {
			now = now.Add(time.Second)
			g.look(now, time.Hour, c.mayRest)
		}
		if n := runtime.GOMAXPROCS(0); n != c.want {
			t.Fatalf("%d: %d processors, want %d", i, n, c.want)
		}
	}
}

// The monitor thread is the one that looks after the others: while a goroutine keeps the only processor, it wakes over and over, and
// no other thread has anything to do.
func TestMonitorThread(t *testing.T) {
	monitor, ok := monitorThread()
	if !ok {
		t.Fatal("no monitor thread")
	}
	wakes := func() int {
		status, err := os.ReadFile(filepath.Join("/proc", monitor, "status"))
		if err != nil {
			t.Fatal(err)
		}
		_, after, _ := strings.Cut(string(status), "\nvoluntary_ctxt_switches:")
		count, _, _ := strings.Cut(after, "\n")
		n, err := strconv.Atoi(strings.TrimSpace(count))
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	most := 0
	for begun := time.Now(); most < 5; {
		before := wakes()
		for round := time.Now(); time.Since(round) < 100*time.Millisecond; {
		}
		if most = max(most, wakes()-before); time.Since(begun) > 20*time.Second {
			t.Fatalf("it was woken %d times at most in 100 ms during which a goroutine kept the processor", most)
		}
	}
}
