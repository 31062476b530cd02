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

// The server's health checks lag by half a second, as they do by default.
func TestWindow_SlowStartKeepsTheFirstBurstAtTheGates(t *testing.T) {
	const step, lag = 50 * time.Millisecond, 10
	for _, capacity := range []int{4, 16, 24, 100, 256} {
		w, now := SlowStart(), time.Now()
		var running, queued [lag]int
		for i := range 200 {
			load := min(3*capacity, w.Size)
			if load > max(initialWindow, 2*capacity) ||
				i >= 10 && load < capacity ||
				i >= 60 && load > capacity+max(1, capacity/16) {
				t.Fatalf("capacity %d: %d requests are at the server after %v", capacity, load, time.Duration(i)*step)
			}
			now = now.Add(step)
			w.Observe(now, running[i%lag], queued[i%lag], load)
			running[i%lag], queued[i%lag] = min(load, capacity), max(0, load-capacity)
			if w.WantsProbe(load) {
				w.Probe(now, running[i%lag], queued[i%lag])
			}
		}
		if w.WantsProbe(w.Size) {
			t.Errorf("capacity %d: the probes do not end", capacity)
		}
	}
}

// A full server's queue is empty while the next requests are on their way.
func TestWindow_GrowsLittleWhenAFullServerHasNoQueue(t *testing.T) {
	w := Window{Size: 34, probed: true, FirstFullAt: time.Now(), settled: true}
	w.Observe(time.Now(), 31, 0, 34)
	if w.Size != 36 || !w.WantsProbe(36) {
		t.Errorf("%+v", w)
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

func TestWindow_DoublesForShortRequestsButNotForABusyFrontEnd(t *testing.T) {
	for admitted, want := range map[int]int{initialWindow: initialWindow + 2, 100: 2 * initialWindow} {
		w := SlowStart()
		for range admitted {
			w.Admit()
		}
		w.Observe(time.Now(), 1, 0, initialWindow)
		if w.Size != want {
			t.Errorf("after %d requests: size %d, want %d", admitted, w.Size, want)
		}
	}
}

func TestWindow_GrowsFastIfOutputShowsThatTheGaugesLag(t *testing.T) {
	for output, want := range map[uint64]int{0: initialWindow + 2, 3: 4 * initialWindow} {
		w, now := SlowStart(), time.Now()
		w.Observe(now, 0, 0, 1)
		w.CountOutput(output)
		w.Observe(now.Add(windowSample), 0, 0, initialWindow)
		if w.Size != want {
			t.Errorf("after %d parts of output: size %d, want %d", output, w.Size, want)
		}
	}
}

func TestWindow_OutputAloneGrowsItFastOnlyTwice(t *testing.T) {
	w, now := SlowStart(), time.Now()
	w.Observe(now, 0, 0, 1)
	for i, want := range []int{64, 256, 288} {
		now = now.Add(windowSample)
		w.CountOutput(uint64(i + 1))
		w.Observe(now, 0, 0, w.Size)
		if w.Size != want {
			t.Errorf("size %d, want %d", w.Size, want)
		}
	}
}

func TestWindow_RemembersThePeakRunningForAWhile(t *testing.T) {
	for later, want := range map[time.Duration]int{time.Minute: 40, 2 * slotsMemory: 1} {
		w, now := SlowStart(), time.Now()
		w.Observe(now, 40, 0, 40)
		w.Observe(now.Add(later), 1, 0, 1)
		if w.PeakRunning != want {
			t.Errorf("after %v: %d, want %d", later, w.PeakRunning, want)
		}
	}
}

func TestWindow_GrowsFromTheLoadOfAnEarlierBatch(t *testing.T) {
	w := SlowStart()
	w.Observe(time.Now(), 0, 0, 48)
	if w.Size != 54 {
		t.Errorf("size %d, want 54", w.Size)
	}
}

// vLLM reports its running requests before it has replaced those that ended in the same step.
func TestWindow_OneLowReadingDoesNotStarveTheServer(t *testing.T) {
	w, now := Window{Size: 23}, time.Now()
	w.Observe(now, 20, 2, 23)
	w.Observe(now.Add(windowSample), 17, 1, 23)
	if w.Size != 21 {
		t.Errorf("size %d for a server that runs 20", w.Size)
	}
}

func TestWindow_KeepsTheSlotsUntilTheServerRunsMore(t *testing.T) {
	var w Window
	now := time.Now()
	for _, step := range []struct{ running, queued, slots int }{{4, 1, 0}, {4, 1, 4}, {2, 0, 4}, {5, 0, 0}} {
		now = now.Add(windowSample)
		w.Observe(now, step.running, step.queued, step.running+step.queued)
		if w.Slots != step.slots {
			t.Errorf("%d slots after %+v", w.Slots, step)
		}
	}
}

func TestWindow_ForgetsOldSlots(t *testing.T) {
	w := Window{Slots: 4, fullAt: time.Now()}
	w.Observe(w.fullAt.Add(slotsMemory+time.Second), 2, 0, 2)
	if w.Slots != 0 {
		t.Errorf("%d slots", w.Slots)
	}
}
