// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"testing"
	"time"
)

func TestBudget(t *testing.T) {
	for name, c := range map[string]struct {
		failures, links             int
		mayRun, needsCrash, lastTry bool
	}{
		"one failed server":            {failures: 1, mayRun: true},
		"two":                          {failures: 2, mayRun: true, needsCrash: true},
		"seven":                        {failures: 7, mayRun: true, needsCrash: true, lastTry: true},
		"eight":                        {failures: 8, needsCrash: true, lastTry: true},
		"one, and network failures":    {failures: 1, links: 6, mayRun: true, lastTry: true},
		"network failures without end": {links: 8, lastTry: true},
	} {
		var budget Budget
		for i := range c.failures + c.links {
			budget.Lose(i < c.failures)
		}
		got := budget.State()
		if got.MayRun() != c.mayRun || got.NeedsCrash() != c.needsCrash || got.LastTry() != c.lastTry {
			t.Errorf("%s: may run %v, needs a crash %v, last try %v",
				name, got.MayRun(), got.NeedsCrash(), got.LastTry())
		}
	}
}

func TestBudget_EachLossHasItsOwnHoldTime(t *testing.T) {
	var b Budget
	b.Hold(time.Second)
	b.Hold(time.Second)
	if held := b.State().Held; held != 2*time.Second {
		t.Errorf("held %v", held)
	}
	b.Lose(false)
	if b.State().Held != 0 {
		t.Errorf("held %v after a loss", b.State().Held)
	}
}
