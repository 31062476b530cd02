// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
)

// Limits are the thresholds at which a server counts as DOWN or FAILED.
type Limits struct {
	// Interval is the time between two health probes, and between two readings of the counters.
	Interval time.Duration
	// Probes is how many consecutive probes must go unanswered before the server is DOWN, or report
	// failure before it is FAILED.
	Probes int
	// Decode is how long the engine may go without a step if all of its requests have made steps
	// before. It applies only to servers that show when one request replaces another
	// (preset.Progress.Turnover). For others, Prefill applies.
	Decode time.Duration
	// Prefill is that limit if a request may have arrived after the last step.
	Prefill time.Duration
	// Idle is how long one canary may take.
	Idle time.Duration
	// Canaries is how many consecutive canaries must fail, over at least Unanswered.
	Canaries int
	// CanaryEvery is how long an idle engine goes without a successful request before it gets a
	// canary. A negative value turns canaries off.
	CanaryEvery time.Duration
	// Blind sends canaries even to a server that does not show its work (its Progress is
	// preset.ErrUnsupported). They may wait behind requests that no gate sees.
	Blind bool
}

// Defaults are for zero fields of Limits, except that Decode follows Prefill. The canaries cost an
// idle engine one token every 10 s.
var Defaults = Limits{
	Interval:    500 * time.Millisecond,
	Probes:      3,
	Decode:      WorkTime,
	Prefill:     WorkTime,
	Idle:        10 * time.Second,
	Canaries:    3,
	CanaryEvery: 10 * time.Second,
}

// BlindIdle is the default of Idle if Blind is set.
const BlindIdle = 30 * time.Second

// The bounds of Limits.
const (
	// MinReadings is how many intervals each timeout must span, because one reading proves nothing.
	MinReadings = 4
	// MaxStall bounds each timeout, and CanaryEvery.
	MaxStall = 24 * time.Hour
	// MaxCount bounds Probes and Canaries.
	MaxCount = 1000
)

// Unanswered returns how long canaries must keep failing, however quickly each one fails.
func (l Limits) Unanswered() time.Duration { return time.Duration(l.Canaries) * l.Idle }

// WithDefaults returns the limits with their zero fields filled in.
func (l Limits) WithDefaults() Limits {
	if l.Blind && l.Idle == 0 {
		l.Idle = BlindIdle
	}
	l.Interval = cmp.Or(l.Interval, Defaults.Interval)
	l.Probes = cmp.Or(l.Probes, Defaults.Probes)
	l.Prefill = cmp.Or(l.Prefill, Defaults.Prefill)
	l.Decode = cmp.Or(l.Decode, l.Prefill)
	l.Idle = cmp.Or(l.Idle, Defaults.Idle)
	l.Canaries = cmp.Or(l.Canaries, Defaults.Canaries)
	l.CanaryEvery = cmp.Or(l.CanaryEvery, Defaults.CanaryEvery)
	return l
}

// Validate reports everything that is wrong with the limits. The error matches hastate.ErrInvalid.
func (l Limits) Validate() error {
	err := errors.Join(
		l.checkInterval(),
		l.checkTimeout("stall-decode", l.Decode),
		l.checkTimeout("stall-prefill", l.Prefill),
		l.checkTimeout("stall-idle", l.Idle),
		l.checkDecodeWithinPrefill(),
		l.checkCanaryEvery(),
		checkCount("canaries", l.Canaries),
		checkCount("fail-after", l.Probes),
	)
	if err != nil {
		return fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	return nil
}

func (l Limits) checkInterval() error {
	if l.Interval <= 0 {
		return fmt.Errorf("interval %v must be above 0", l.Interval)
	}
	return nil
}

func (l Limits) checkTimeout(name string, timeout time.Duration) error {
	shortest := MinReadings * l.Interval
	if timeout < shortest || timeout > MaxStall {
		return fmt.Errorf(
			"%s %v must be between %d intervals, %v, and %v: shorten the interval, or give the engine more time",
			name, timeout, MinReadings, shortest, MaxStall)
	}
	return nil
}

func (l Limits) checkDecodeWithinPrefill() error {
	if l.Decode > l.Prefill {
		return fmt.Errorf("stall-decode %v must be at most stall-prefill %v: raise stall-prefill", l.Decode, l.Prefill)
	}
	return nil
}

func (l Limits) checkCanaryEvery() error {
	if l.CanaryEvery < 0 {
		return nil // canaries are off
	}
	if l.CanaryEvery < l.Interval || l.CanaryEvery > MaxStall {
		return fmt.Errorf("canary-interval %v must be between the interval, %v, and %v, or negative for no canaries",
			l.CanaryEvery, l.Interval, MaxStall)
	}
	return nil
}

func checkCount(name string, count int) error {
	if count < 1 || count > MaxCount {
		return fmt.Errorf("%s %d must be between 1 and %d", name, count, MaxCount)
	}
	return nil
}
