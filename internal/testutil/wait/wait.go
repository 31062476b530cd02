// SPDX-License-Identifier: Apache-2.0

// Package wait is for tests: it waits on conditions instead of sleeping.
package wait

import (
	"testing"
	"time"
)

// Until calls check until it returns nil, and fails the test with the last
// error when the timeout has passed.
func Until(tb testing.TB, timeout time.Duration, check func() error) {
	tb.Helper()
	deadline := time.Now().Add(timeout)
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			tb.Fatalf("not within %v: %v", timeout, err)
		}
		<-tick.C
	}
}

// Holds calls check for the whole of d and fails the test at the first error. It is for things that
// must not happen, where nothing signals that they no longer can. A busy machine cannot make it
// fail.
func Holds(tb testing.TB, d time.Duration, check func() error) {
	tb.Helper()
	tick := time.NewTicker(2 * time.Millisecond)
	defer tick.Stop()
	for start := time.Now(); ; <-tick.C {
		last := time.Since(start) >= d
		if err := check(); err != nil {
			tb.Fatalf("after %v: %v", time.Since(start), err)
		}
		if last {
			return
		}
	}
}
