// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
)

// bubbleStart is the time at which every testing/synctest bubble starts.
var bubbleStart = time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)

// Elapse lets d pass on the fake clock of a testing/synctest bubble, which takes no real time.
// It panics outside a bubble, where it would be a sleep.
func Elapse(d time.Duration) {
	mustBeInBubble()
	time.Sleep(d) //nolint:forbidigo // fake time
}

// drainTime is how long net/http goes on reading a response body that was closed before its end.
const drainTime = 50 * time.Millisecond

// OutlastDrains lets drainTime pass when the test ends, after the cleanups that are registered later.
// Fake time stops with the test, so synctest would report such a read as a deadlock. Outside a bubble
// it does nothing.
func OutlastDrains(tb testing.TB) {
	tb.Helper()
	if InBubble() {
		tb.Cleanup(func() { Elapse(drainTime) })
	}
}

// BubbleClock is a clock.Clock that follows the fake clock of a testing/synctest bubble, as
// clock.Boot does not. It reads one hour when the bubble starts, and panics outside a bubble.
type BubbleClock struct{}

// Now implements clock.Clock.
func (BubbleClock) Now() clock.Instant {
	mustBeInBubble()
	return clock.Instant(time.Hour + time.Since(bubbleStart))
}

// Clock is BubbleClock inside a bubble and clock.Boot outside, for fixtures that tests of both
// kinds use.
func Clock() clock.Clock {
	if InBubble() {
		return BubbleClock{}
	}
	return clock.Boot{}
}

// InBubble reports whether the caller runs inside synctest.Test. The fake clock has no monotonic
// reading for Round(0) to strip.
func InBubble() bool {
	now := time.Now()
	return now == now.Round(0) //nolint:staticcheck // Equal ignores the difference
}

func mustBeInBubble() {
	if !InBubble() {
		panic("wait: not inside a synctest bubble")
	}
}
