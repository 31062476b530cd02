// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"sync/atomic"
	"testing"
	"time"
)

const latenessInterval = 10 * time.Millisecond

// Lateness adds up how long this machine has kept a process waiting that had something to do, in
// nanoseconds, as long as the test runs. What it says may excuse a test that is about time.
func Lateness(tb testing.TB) *atomic.Int64 {
	tb.Helper()
	return delaysOver(tb, 5*time.Millisecond)
}

// Stalls is Lateness without jitter: it counts only single delays that can explain a missed
// timeout.
func Stalls(tb testing.TB) *atomic.Int64 {
	tb.Helper()
	return delaysOver(tb, minStall)
}

func delaysOver(tb testing.TB, normal time.Duration) *atomic.Int64 {
	tb.Helper()
	const every = latenessInterval
	var total atomic.Int64
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(every)
		defer tick.Stop()
		last := time.Now()
		for {
			select {
			case <-stop:
				return
			case <-tick.C:
			}
			now := time.Now()
			if late := now.Sub(last) - every; late > normal {
				total.Add(int64(late))
			}
			last = now
		}
	}()
	tb.Cleanup(func() {
		close(stop)
		<-done
	})
	return &total
}

// minStall is the least lateness that can explain a missed timeout.
const minStall = 50 * time.Millisecond

// Stalled is the only excuse for a test on real time that has missed a timeout: it reports whether
// the process has stalled since a counter from Stalls showed before. If so it logs a line that CI
// counts. It never excuses wrong output.
func Stalled(log interface{ Logf(string, ...any) }, lateness *atomic.Int64, before int64, missed any) bool {
	<-time.After(2 * latenessInterval) // a stall that has just ended is not counted yet
	stall := time.Duration(lateness.Load() - before)
	if stall >= minStall {
		log.Logf("excused by a measured stall of %v: %v", stall, missed)
	}
	return stall >= minStall
}
