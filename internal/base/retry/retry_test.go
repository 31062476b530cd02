// SPDX-License-Identifier: Apache-2.0

package retry

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"
)

func TestBackoff_DoublesUpToMax(t *testing.T) {
	b := Backoff{First: 10, Max: 55}
	for range 2 {
		for i, want := range []time.Duration{10, 20, 40, 55, 55} {
			if got := b.Next(); got != want {
				t.Fatalf("delay %d is %d, want %d", i, got, want)
			}
		}
		b.Reset()
	}
	if got := Delay(math.MaxInt, time.Second, math.MaxInt64/2); got != math.MaxInt64/2 {
		t.Errorf("after countless failures: %v", got)
	}
}

func TestBackoff_JitterStaysInTheUpperHalf(t *testing.T) {
	b, seen := Backoff{First: time.Second, Max: time.Second, Jitter: true}, map[time.Duration]bool{}
	for range 100 {
		d := b.Next()
		seen[d] = true
		if d < time.Second/2 || d > time.Second {
			t.Fatalf("delay %v", d)
		}
	}
	if len(seen) == 1 {
		t.Error("no jitter")
	}
}

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		start, wake := time.Now(), make(chan struct{})
		close(wake)
		if err := SleepOrWake(ctx, time.Second, wake); err != nil || time.Since(start) != 0 {
			t.Errorf("woken: %v after %v", err, time.Since(start))
		}
		if err := Sleep(ctx, time.Second); err != nil || time.Since(start) != time.Second {
			t.Errorf("slept: %v after %v", err, time.Since(start))
		}
		err := Sleep(ctx, time.Hour)
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(start) != 3*time.Second {
			t.Errorf("canceled: %v after %v", err, time.Since(start))
		}
	})
}

func TestPollFor(t *testing.T) {
	for _, c := range []struct {
		name   string
		doneAt int
		want   bool
		took   time.Duration
	}{
		{"at once", 1, true, 0},
		{"after two intervals", 3, true, 2 * time.Second},
		{"never", math.MaxInt, false, 4500 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			begin, calls := time.Now(), 0
			got := PollFor(t.Context(), 4500*time.Millisecond, time.Second, func() bool {
				calls++
				return calls == c.doneAt
			})
			if took := time.Since(begin); got != c.want || took != c.took {
				t.Errorf("%s: %v after %v, want %v after %v", c.name, got, took, c.want, c.took)
			}
		})
	}
}

func TestPoll_EndedContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := Poll(ctx, time.Hour, func() bool { return true }); err != nil {
		t.Errorf("already done: %v", err)
	}
	if err := Poll(ctx, time.Hour, func() bool { return false }); !errors.Is(err, context.Canceled) {
		t.Errorf("not done: %v", err)
	}
}
