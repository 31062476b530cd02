// SPDX-License-Identifier: Apache-2.0

package wait

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestElapse_MovesTheBubbleClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := BubbleClock{}.Now()
		Elapse(24 * time.Hour)
		if got := (BubbleClock{}).Now().Sub(start); start <= 0 || got != 24*time.Hour {
			t.Errorf("the clock started at %d and moved by %v", start, got)
		}
	})
}

func TestElapse_PanicsOutsideABubble(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("Elapse slept in real time")
		}
	}()
	Elapse(0)
}
