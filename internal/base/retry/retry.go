// SPDX-License-Identifier: Apache-2.0

// Package retry has the exponential backoff and the cancelable sleep that all retry loops share.
package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

// Delay is first, doubled once per failure and capped at limit. It is pure.
func Delay(failures int, first, limit time.Duration) time.Duration {
	for ; failures > 0 && first > 0 && first < limit; failures-- {
		first = 2 * min(first, limit/2+1) // cannot overflow
	}
	return min(first, limit)
}

// Backoff yields delays that double from First to Max. It is not safe for concurrent use.
type Backoff struct {
	First time.Duration
	Max   time.Duration
	// Jitter picks each delay at random from its upper half, so that many callers do not retry at
	// once.
	Jitter bool

	failures int
}

// Next returns the next delay.
func (b *Backoff) Next() time.Duration {
	d := Delay(b.failures, b.First, b.Max)
	if d < b.Max {
		b.failures++
	}
	if b.Jitter && d > 1 {
		return d/2 + rand.N(d/2)
	}
	return d
}

// Reset starts again at First.
func (b *Backoff) Reset() { b.failures = 0 }

// Wait sleeps for the next delay; see Sleep.
func (b *Backoff) Wait(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Sleep waits for d. It returns ctx.Err(), early if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) error { return SleepOrWake(ctx, d, nil) }

// SleepOrWake is Sleep that also ends early, without an error, when it receives from wake.
func SleepOrWake(ctx context.Context, d time.Duration, wake <-chan struct{}) error {
	if d <= 0 {
		return ctx.Err()
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-wake:
	case <-ctx.Done():
	}
	return ctx.Err()
}

// Poll calls done now and after each interval, until it returns true. It returns ctx.Err() if ctx
// ends first.
func Poll(ctx context.Context, interval time.Duration, done func() bool) error {
	for !done() {
		if err := Sleep(ctx, interval); err != nil {
			return err
		}
	}
	return nil
}

// PollFor is Poll with a time limit. It reports whether done returned true.
func PollFor(ctx context.Context, limit, interval time.Duration, done func() bool) bool {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return Poll(ctx, interval, done) == nil
}
