// SPDX-License-Identifier: Apache-2.0

package reload

import (
	"testing"

	"github.com/hastate/hastate/internal/base/clock"
)

func TestLease_HoldsOnlyWhileNoOtherNodeCan(t *testing.T) {
	memory := make([]byte, LeaseTableSize)
	old, current := LeasesIn(memory).Of("video"), LeasesIn(memory).Of("video")
	other := LeasesIn(memory).Of("chat")
	check := func(when string, at clock.Instant, want bool) {
		t.Helper()
		if got := old.Holds(7, func() clock.Instant { return at }); got != want {
			t.Errorf("%s: epoch 7 holds: %v", when, got)
		}
	}

	check("without a grant", 1, false)
	old.Publish(7, 3, 100)
	check("under its own lease", 99, true)
	old.Publish(7, 3, 0)
	other.Publish(8, 7, 100)
	check("between the processes", 50, false)
	current.Publish(12, 7, 200)
	check("under the next grant", 199, true)
	check("when the next process hangs", 200, false)
	current.Publish(12, 7, 0)
	check("after a switchover", 150, false)
	current.Publish(30, 20, 300)
	check("after another node's grant", 250, false)
}
