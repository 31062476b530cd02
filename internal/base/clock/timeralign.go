// SPDX-License-Identifier: Apache-2.0

package clock

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// This file lets what a process does now and then happen at common instants. To wake
// an idle processor costs far more than most of what it is woken for, so one wake-up is to
// serve all that is due. The instants are those of the wall clock, so that hosts whose clocks
// agree share them too: what one is asked for by another comes while it is awake. If they do
// not agree, nothing but that is lost.

// AlignStep is the time between two of the common instants of what need not be exact.
const AlignStep = 100 * time.Millisecond

// begin has no monotonic reading: time.Since then goes by the wall clock.
var begin = time.Unix(0, 0)

// InAligned is how long to wait for something that is wanted in d: until the common instant that is
// next to it. It is off by half a Step at most, and never less than half a Step.
func InAligned(d time.Duration) time.Duration { return in(time.Since(begin), d) }

func in(now, d time.Duration) time.Duration { return max((now+d).Round(AlignStep)-now, AlignStep/2) }

// AfterAligned is how long to wait for the first multiple of a step, which must be more than 0, that is
// more than d away. It is longer than d by the step at most.
func AfterAligned(d, step time.Duration) time.Duration { return after(time.Since(begin), d, step) }

func after(now, d, step time.Duration) time.Duration { return d + step - (now+d)%step }

// NextAligned is how long a task that repeats at an interval waits for its next turn, which is a multiple
// of the interval. That is at least half an interval.
func NextAligned(interval time.Duration) time.Duration { return AfterAligned(interval/2, interval) }

// EveryAligned calls do at each such turn until ctx ends.
func EveryAligned(ctx context.Context, interval time.Duration, do func()) {
	for retry.Sleep(ctx, NextAligned(interval)) == nil {
		do()
	}
}
