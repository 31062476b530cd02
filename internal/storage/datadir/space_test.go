// SPDX-License-Identifier: Apache-2.0

package datadir

import "testing"

func TestSpace_Level(t *testing.T) {
	const mib, gib = 1 << 20, 1 << 30
	for name, c := range map[string]struct {
		total, free, log, state int64
		want                    Level
	}{
		"95% of a large disk are model weights": {total: 2000 * gib, free: 100 * gib, state: gib, want: Ample},
		"a laptop":                              {total: 500 * gib, free: 2 * gib, state: 100 * mib, want: Ample},
		"an empty small disk":                   {total: 100 * mib, free: 95 * mib, want: Ample},
		"no limit":                              {total: unlimitedBytes, free: unlimitedBytes, state: gib, want: Ample},
		"the log takes the space":               {total: 10 * gib, free: 200 * mib, log: 500 * mib, want: Ample},
		"a warning comes first":                 {total: 10 * gib, free: 7 * gib, state: 3 * gib, want: Low},
		"no room for a snapshot":                {total: 10 * gib, free: 6 * gib, state: 4 * gib, want: Short},
		"no room for a rewrite":                 {total: 10 * gib, free: 4 * gib, state: 4 * gib, want: Critical},
		"compaction is late":                    {total: 10 * gib, free: 100 * mib, log: gib, want: Critical},
		"another program has filled it":         {total: 2000 * gib, free: maxBallastBytes, want: Exhausted},
	} {
		space := Space{Free: c.free, Log: c.log, State: c.state, Margin: disk{total: c.total}.margin()}
		if got := space.Level(); got != c.want {
			t.Errorf("%s: level %d, want %d", name, got, c.want)
		}
		if isFull := space.State > space.MaxState(); c.want <= Short && isFull != (c.want == Short) {
			t.Errorf("%s: the state has %d of %d bytes at level %d", name, space.State, space.MaxState(), c.want)
		}
	}
}

func TestSpace_ExcessIsAdviceThatWorks(t *testing.T) {
	const mib = 1 << 20
	for free := int64(0); free < 1000*mib; free += 7 * mib {
		before := Space{Free: free, State: 200 * mib, Margin: 256 * mib}
		excess, isEnough := before.Excess()
		if isEnough != (free+before.State > before.Margin) {
			t.Errorf("%+v: deleting is enough: %v", before, isEnough)
		}
		after := Space{Free: free + excess, State: before.State - excess, Margin: before.Margin}
		isBetter := after.Level() < min(before.Level(), Short)
		if isEnough && (!isBetter || after.State > before.maxCopy()) {
			t.Errorf("%+v is at level %d after deleting %d MiB", before, after.Level(), excess/mib)
		}
	}
}
