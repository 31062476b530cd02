// SPDX-License-Identifier: Apache-2.0

package clock

import (
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/hastate/hastate/internal/base/retry"
)

func TestIn(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		now := time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(rt, "now"))
		d := time.Duration(rapid.Int64Range(0, int64(10*time.Second)).Draw(rt, "d"))
		got := in(now, d)
		if got < AlignStep/2 {
			rt.Fatalf("%v is too soon", got)
		}
		if d >= AlignStep && ((now+got)%AlignStep != 0 || (got-d).Abs() > AlignStep/2) {
			rt.Fatalf("%v for %v: it ends %v after a common instant", got, d, (now+got)%AlignStep)
		}
	})
}

func TestAfter(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		now := time.Duration(rapid.Int64Range(0, int64(time.Hour)).Draw(rt, "now"))
		d := time.Duration(rapid.Int64Range(0, int64(10*time.Second)).Draw(rt, "d"))
		step := time.Duration(rapid.Int64Range(1, int64(time.Second)).Draw(rt, "step"))
		if got := after(now, d, step); got <= d || got > d+step || (now+got)%step != 0 {
			rt.Fatalf("%v for %v: it ends %v after a multiple of %v", got, d, (now+got)%step, step)
		}
	})
}

func TestNext_TasksOfOneIntervalWakeTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 500 * time.Millisecond
		for range 20 {
			_ = retry.Sleep(t.Context(), 37*time.Millisecond)
			got := NextAligned(interval)
			if due := time.Now().Add(got); got <= interval/2 || !due.Truncate(interval).Equal(due) {
				t.Fatalf("the next turn is in %v, at %v", got, due)
			}
		}
	})
}
