// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"testing"
	"time"
)

func TestWindow_FollowsTheServersCapacity(t *testing.T) {
	var w Window
	now := time.Now()
	for _, phase := range []struct{ capacity, offered, want int }{
		{32, 20, 0}, {32, 100, 34}, {32, 5, 34}, {8, 100, 9}, {128, 500, 136},
	} {
		for range 8 {
			load := phase.offered
			if w.Size > 0 {
				load = min(load, w.Size)
			}
			running := min(load, phase.capacity)
			now = now.Add(windowSample)
			w.Observe(now, running, load-running, load)
		}
		if w.Size != phase.want {
			t.Errorf("%+v: size %d", phase, w.Size)
		}
	}
}

func TestWindow_AServerThatStillAdmitsRequestsIsNotFull(t *testing.T) {
	var w Window
	now := time.Now()
	for running := 2; running <= 20; running += 3 {
		now = now.Add(windowSample)
		w.Observe(now, running, 20-running, 20)
	}
	if w.Size != 0 {
		t.Errorf("size %d", w.Size)
	}
}

// Short requests spend most of their time outside the server's scheduler.
func TestWindow_GrowsWhileTheServerHasNoQueue(t *testing.T) {
	w, now := Window{Size: 4}, time.Now()
	w.Observe(now, 1, 0, 4)
	if w.Size != 8 {
		t.Errorf("size %d", w.Size)
	}
}
