// SPDX-License-Identifier: Apache-2.0

package gate

import "testing"

func TestWaitingOf(t *testing.T) {
	for sent, want := range map[int]int{0: 0, 1: 0, 8: 0, 9: 1, 11: 3, 20: 3} {
		if got := waitingOf(sent, InstanceStatus{Running: 8, Queued: 3}); got != want {
			t.Errorf("%d of %d requests wait, want %d", got, sent, want)
		}
	}
}
