// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
)

// Limits are how much is borne before a server counts as DOWN or FAILED.
type Limits struct {
	// Interval between two looks, and between two readings of the counters.
	Interval time.Duration
	// Looks in a row must go unanswered until the server is DOWN, or say that it has failed
	// until it is FAILED.
	Looks int
	// Decode is for how long the steps may stand still while all requests have made steps
	// before. It is of use for servers that show when one takes the place of another
	// (preset.Progress.Turnover); for others Prefill applies.
	Decode time.Duration
	// Prefill is the same if a request may have come after the last step.
	Prefill time.Duration
	// Idle is how long one canary may take.
	Idle time.Duration
	// Canaries in a row must fail, and for Unanswered at least.
	Canaries int
	// CanaryEvery is after what time without a successful request an idle engine is given a canary;
	// negative: never.
	CanaryEvery time.Duration
	// Blind: canaries are also sent to a server that does not show its work (its Progress is
	// preset.ErrUnsupported). They may wait behind other requests, so that Idle has to be longer
	// than any request may, unless a gate sees the answers (Judge.Served): then Prefill has to be
	// longer than any request waits for the first part of its answer.
	Blind bool
}

// Defaults are for zero fields of Limits. An idle engine is given 30 s for one token, as one with
// work is for a step: no step that reads a part of a prompt takes as long. It costs the engine a
// token every 10 s.
var Defaults = Limits{
	Interval: 500 * time.Millisecond, Looks: 3,
	Decode: 30 * time.Second, Prefill: 120 * time.Second,
	Idle: 10 * time.Second, Canaries: 3, CanaryEvery: 10 * time.Second,
}

// firstSuccess is how long a process that has never completed a request may go without progress,
// because its first request may compile kernels. vLLM and SGLang allow a step as long.
const firstSuccess = 300 * time.Second

// BlindIdle is the default of Idle if canaries are sent blindly.
const BlindIdle = 30 * time.Second

// Unanswered is for how long canaries must fail, however soon each does.
func (l Limits) Unanswered() time.Duration { return time.Duration(l.Canaries) * l.Idle }

// Bounds of Limits.
const (
	// MinReadings is how many intervals each time must have: one reading proves nothing.
	MinReadings = 4
	// MaxStall bounds each time.
	MaxStall = 24 * time.Hour
	// MaxCount bounds Looks and Canaries.
	MaxCount = 1000
)

// WithDefaults fills in what was left out.
func (l Limits) WithDefaults() Limits {
	if l.Blind && l.Idle == 0 {
		l.Idle = BlindIdle
	}
	for _, f := range []struct {
		field *time.Duration
		value time.Duration
	}{
		{&l.Interval, Defaults.Interval},
		{&l.Prefill, Defaults.Prefill},
		{&l.Idle, Defaults.Idle},
		{&l.CanaryEvery, Defaults.CanaryEvery},
	} {
		if *f.field == 0 {
			*f.field = f.value
		}
	}
	l.Decode = cmp.Or(l.Decode, min(Defaults.Decode, l.Prefill))
	l.Looks = cmp.Or(l.Looks, Defaults.Looks)
	l.Canaries = cmp.Or(l.Canaries, Defaults.Canaries)
	return l
}

// Validate says all that is wrong. The error matches hastate.ErrInvalid.
func (l Limits) Validate() error {
	var errs []error
	need := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	need(l.Interval > 0, "interval %v must be above 0", l.Interval)
	least := MinReadings * l.Interval
	for _, t := range []struct {
		name  string
		value time.Duration
	}{{"stall-decode", l.Decode}, {"stall-prefill", l.Prefill}, {"stall-idle", l.Idle}} {
		need(
			t.value >= least && t.value <= MaxStall,
			"%s %v must be between %d intervals, %v, and %v: shorten the interval, or give the engine more time",
			t.name, t.value, MinReadings, least, MaxStall,
		)
	}
	need(l.Decode <= l.Prefill, "stall-decode %v must be at most stall-prefill %v: raise stall-prefill",
		l.Decode, l.Prefill)
	need(
		l.CanaryEvery < 0 || l.CanaryEvery >= l.Interval && l.CanaryEvery <= MaxStall,
		"canary-interval %v must be between the interval, %v, and %v, or negative for no canaries",
		l.CanaryEvery, l.Interval, MaxStall,
	)
	need(l.Canaries >= 1 && l.Canaries <= MaxCount, "canaries %d must be between 1 and %d", l.Canaries, MaxCount)
	need(l.Looks >= 1 && l.Looks <= MaxCount, "fail-after %d must be between 1 and %d", l.Looks, MaxCount)
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("%w: %w", hastate.ErrInvalid, err)
	}
	return nil
}
