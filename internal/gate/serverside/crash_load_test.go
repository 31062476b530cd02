// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
)

func TestLoad_IsLimitedAfterACrashUnderMovedRequests(t *testing.T) {
	for name, c := range map[string]struct {
		moved      bool
		crashAfter time.Duration
		want       bool
	}{
		"moved requests":              {moved: true, crashAfter: time.Second, want: true},
		"its own requests":            {crashAfter: time.Second},
		"a load that it has outlived": {moved: true, crashAfter: surviveTime},
	} {
		var l load
		now := time.Now()
		for range 7 {
			l.enter(now, false)
		}
		now = now.Add(time.Minute)
		for range 4 {
			l.enter(now, c.moved)
		}
		now = now.Add(c.crashAfter)
		l.noteCrash(now)
		if l.wasOverloaded != c.want {
			t.Errorf("%s: overloaded is %v", name, l.wasOverloaded)
		}
	}
}

func TestLoad_ACanceledRequestProvesNoLoad(t *testing.T) {
	var l load
	now := time.Now()
	for range 11 {
		l.enter(now, false)
	}
	l.leave(now, false)
	l.forgetPeaks(now)
	l.settle(now.Add(time.Minute))
	if l.survived != 10 {
		t.Errorf("it has survived %d requests, want 10", l.survived)
	}
}

func TestLoad_TheLimitEnds(t *testing.T) {
	crash := time.Now()
	back := crash.Add(time.Minute)
	var suspects attempts.Suspects
	wantLimit := func(l *load, at time.Time, want int) {
		t.Helper()
		if got := l.limit(at, &suspects); got != want {
			t.Errorf("after %v the limit is %d, want %d", at.Sub(crash), got, want)
		}
	}

	withMoved := &load{survived: 7, limitedAt: crash}
	withMoved.enter(back, true)
	ended := back.Add(time.Minute)
	wantLimit(withMoved, ended, 7)
	withMoved.leave(ended, true)
	wantLimit(withMoved, ended.Add(liftAfter), 7)
	wantLimit(withMoved, ended.Add(2*liftAfter), 0)

	withoutMoved := &load{survived: 7, limitedAt: crash}
	withoutMoved.enter(back, false)
	wantLimit(withoutMoved, back.Add(2*liftAfter), 0)

	suspects.Put(attempts.SuspectRecord{IsCause: true, Expires: back.Add(time.Minute)}, back)
	wantLimit(&load{survived: 7, limitedAt: crash}, back, 0)
}
