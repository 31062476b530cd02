// SPDX-License-Identifier: Apache-2.0

// Package timeralign lets what a process does now and then happen at common instants. To wake
// an idle processor costs far more than most of what it is woken for, so one wake-up is to
// serve all that is due. The instants are those of the wall clock, so that hosts whose clocks
// agree share them too: what one is asked for by another comes while it is awake. If they do
// not agree, nothing but that is lost.
package timeralign

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// Step is the time between two of the common instants of what need not be exact.
const Step = 100 * time.Millisecond

// begin has no monotonic reading: time.Since then goes by the wall clock.
var begin = time.Unix(0, 0)

// In is how long to wait for something that is wanted in d: until the common instant that is
// next to it. It is off by half a Step at most, and never less than half a Step.
func In(d time.Duration) time.Duration { return in(time.Since(begin), d) }

func in(now, d time.Duration) time.Duration { return max((now+d).Round(Step)-now, Step/2) }

// After is how long to wait for the first multiple of a step, which must be more than 0, that is
// more than d away. It is longer than d by the step at most.
func After(d, step time.Duration) time.Duration { return after(time.Since(begin), d, step) }

func after(now, d, step time.Duration) time.Duration { return d + step - (now+d)%step }

// Next is how long a task that repeats at an interval waits for its next turn, which is a multiple
// of the interval. That is at least half an interval.
func Next(interval time.Duration) time.Duration { return After(interval/2, interval) }

// Every calls do at each such turn until ctx ends.
func Every(ctx context.Context, interval time.Duration, do func()) {
	for retry.Sleep(ctx, Next(interval)) == nil {
		do()
	}
}
