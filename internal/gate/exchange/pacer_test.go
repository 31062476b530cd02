// SPDX-License-Identifier: Apache-2.0

package exchange

import "testing"

func TestBacklog_IsFullOnlyAfterABurst(t *testing.T) {
	var backlog Backlog
	expect := func(what string, waiting, replaced int, full bool) {
		t.Helper()
		for backlog.waiting < waiting {
			backlog.Enter("")
		}
		for backlog.waiting > waiting {
			backlog.Leave("")
		}
		for range replaced {
			backlog.Leave("")
			backlog.Enter("")
		}
		if backlog.IsFull() != full {
			t.Errorf("%s: full is %v", what, !full)
		}
	}
	expect("a batch with few workers", MaxBacklog, 10*MaxBurst, false)
	expect("a burst", MaxBurst, 0, false)
	expect("it goes on", MaxBurst, MaxBacklog, true)
	expect("there is room", MaxBacklog-1, 0, false)
	expect("another takes it", MaxBacklog, 0, true)
	expect("the overload ends", MaxBacklog/2, 0, false)
	expect("the next burst", MaxBurst, 0, false)
}
