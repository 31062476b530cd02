// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"sync/atomic"
	"testing"
	"time"
)

// Lateness adds up how long this machine has kept a process waiting that had something to do, in nanoseconds, as long as the
// test runs. What it says may excuse a test that is about time.
func Lateness(tb testing.TB) *atomic.Int64 {
	tb.Helper()
	const every, normal = 10 * time.Millisecond, 5 * time.Millisecond
	var total atomic.Int64
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		tick := time.NewTicker(every)
		defer tick.Stop()
		for last := time.Now(); ; {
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
