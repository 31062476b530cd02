// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"slices"
	"testing"
	"time"
)

func TestBudget(t *testing.T) {
	crash := Loss{Crash: true}
	output := Loss{Crash: true, Output: true}
	empty := Loss{Crash: true, EmptyStream: true}
	link := Loss{}
	for name, c := range map[string]struct {
		losses                    []Loss
		balanced, single, mayWait bool
	}{
		"one crash":                    {[]Loss{crash}, true, true, true},
		"two in a row":                 {[]Loss{crash, crash}, true, false, false},
		"two with output between":      {[]Loss{crash, output}, true, true, true},
		"an empty stream's first":      {[]Loss{empty}, true, true, true},
		"an empty stream's second":     {[]Loss{empty, empty}, false, false, false},
		"one before its headers":       {[]Loss{crash, empty}, true, false, false},
		"three":                        {[]Loss{crash, crash, crash}, false, false, false},
		"three with output":            {[]Loss{output, output, output}, false, false, true},
		"a crash and network failures": {append(slices.Repeat([]Loss{link}, 6), crash), true, true, true},
		"network failures without end": {slices.Repeat([]Loss{link}, 8), false, false, true},
	} {
		var b Budget
		for _, l := range c.losses {
			b.Lose(l)
		}
		if a := b.State(); a.MayRun(true) != c.balanced || a.MayRun(false) != c.single || a.MayWait() != c.mayWait {
			t.Errorf("%s: may run %v if balanced and %v otherwise, may wait %v",
				name, a.MayRun(true), a.MayRun(false), a.MayWait())
		}
	}
}

func TestBudget_LastTryAndExcuse(t *testing.T) {
	var b Budget
	b.Lose(Loss{Crash: true})
	if a := b.State(); a.LastTry(true) || !a.LastTry(false) {
		t.Errorf("after one crash: %+v", a)
	}
	b.Lose(Loss{Crash: true})
	if !b.State().LastTry(true) {
		t.Error("the third server is not the last")
	}
	b.Excuse()
	if b.State().LastTry(true) || !b.State().MayWait() {
		t.Error("an excused loss counts as a crash")
	}
}

func TestBudget_EachLossHasItsOwnHoldTime(t *testing.T) {
	var b Budget
	b.Hold(time.Second)
	b.Hold(time.Second)
	if held := b.State().Held; held != 2*time.Second {
		t.Errorf("held %v", held)
	}
	b.Lose(Loss{})
	if b.State().Held != 0 {
		t.Errorf("held %v after a loss", b.State().Held)
	}
}

func TestBudget_OneSpareAttemptForAStall(t *testing.T) {
	var b Budget
	now := time.Now()
	if !b.State().MayRaceStall(now) {
		t.Error("there is no spare attempt")
	}
	b.SpendStall(now)
	if b.State().MayRaceStall(now.Add(time.Minute)) || !b.State().MayRaceStall(now.Add(stallInterval)) {
		t.Error("a prompt may get a second spare attempt, or a later hang gets none")
	}
}
