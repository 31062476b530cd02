// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestWatchPrimary_WithdrawsWhatNoNodeConfirms(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		epoch := makePrimary(t, c, c.Members[2])
		updates, err := c.Client().WatchPrimary(t.Context(), "")
		succeeds(t)(nil, err)
		first := serves(t, updates, epoch-1)

		c.Members[0].Crash() // the watched node
		wait.Elapse(10 * lan.Lease)
		if len(updates) > 0 {
			t.Fatalf("the primary is healthy, but the watch sent %+v", <-updates)
		}

		crashAll(c.Members[1:]...)
		wait.Elapse(4 * lan.Lease)
		if len(updates) == 0 {
			t.Fatal("the watch still names the primary")
		}
		if p := <-updates; p.Serving() || p.NodeID != "" || !p.Unconfirmed || p.Address != first.Address {
			t.Errorf("got %+v after %+v", p, first)
		}

		for _, m := range c.Members {
			m.Start()
		}
		serves(t, updates, epoch)
	})
}
