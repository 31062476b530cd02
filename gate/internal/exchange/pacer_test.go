// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestBacklog_IsFullOnlyAfterABurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var backlog Backlog
		expect := func(what string, waiting int, after time.Duration, full bool) {
			t.Helper()
			for backlog.waiting < waiting {
				backlog.Enter()
			}
			for backlog.waiting > waiting {
				backlog.Leave()
			}
			wait.Elapse(after)
			if backlog.IsFull() != full {
				t.Errorf("%s: full is %v", what, !full)
			}
		}
		expect("a batch with fewer workers", MaxBacklog-1, time.Hour, false)
		expect("a burst", 10*MaxBacklog, burstTime-time.Millisecond, false)
		expect("it lasts", 10*MaxBacklog, time.Millisecond, true)
		expect("one has had its turn", MaxBacklog-1, 0, false)
		expect("another takes its place", MaxBacklog, 0, true)
		expect("the overload ends", MaxBacklog/2, 0, false)
		expect("the next burst", 10*MaxBacklog, time.Second, false)
	})
}
