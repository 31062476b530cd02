// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"testing"
	"time"
)

func TestStall_NeedsWaitingRequestsAndStillCounters(t *testing.T) {
	for name, c := range map[string]struct {
		later Work
		want  bool
	}{
		"a hung engine":            {Work{Steps: 7, Busy: true, Still: StallTime, Waited: StallTime}, true},
		"one that hung while idle": {Work{Steps: 7, Waited: StallTime}, true},
		"steps without output":     {Work{Steps: 8, Busy: true, Waited: time.Minute}, false},
		"output while counters lag": {
			Work{Steps: 7, Parts: 1, Busy: true, Still: StallTime, Waited: time.Minute},
			false,
		},
		"a prompt that fills a cache":  {Work{Steps: 7, Busy: true, Still: time.Second, Waited: time.Minute}, false},
		"a request that has just come": {Work{Steps: 7, Waited: time.Second}, false},
	} {
		var s Stall
		now := time.Now()
		s.Observe(now, Work{Steps: 7})
		if got := s.Observe(now.Add(StallTime), c.later); got != c.want {
			t.Errorf("%s: stalled %v", name, got)
		}
	}
	var s Stall
	if s.Observe(time.Now(), Work{Waited: time.Hour}) {
		t.Error("a server without counters, or before its first step, is stalled")
	}
}

func TestStall_AServerThatRecoversGetsMoreTime(t *testing.T) {
	for name, c := range map[string]struct {
		steps uint64
		want  bool
	}{"it went on": {8, false}, "it was restarted": {1, true}} {
		var s Stall
		now := time.Now()
		after := func(d time.Duration, w Work) bool {
			now = now.Add(d)
			return s.Observe(now, w)
		}
		after(0, Work{Steps: 7})
		if !after(StallTime, Work{Steps: 7, Waited: StallTime}) || !after(time.Second, Work{Steps: 7}) {
			t.Errorf("%s: the stall does not outlast its requests", name)
		}
		if after(time.Second, Work{Steps: c.steps}) {
			t.Errorf("%s: it stays stalled", name)
		}
		if got := after(2*StallTime, Work{Steps: c.steps, Waited: time.Minute}); got != c.want {
			t.Errorf("%s: stalled %v after the next pause", name, got)
		}
	}
}

func TestStall_WithoutCountersARequestMustShowRecovery(t *testing.T) {
	var s Stall
	now := time.Now()
	after := func(d, waited time.Duration, parts uint64) bool {
		now = now.Add(d)
		return s.Observe(now, Work{Parts: parts, Waited: waited, Unsure: true, NeedsTrial: true})
	}

	after(0, 0, 1)
	if !after(StallTime, StallTime, 1) || !after(trialAfter/2, 0, 1) {
		t.Error("it is not avoided")
	}
	if after(trialAfter, 0, 1) {
		t.Error("it gets no request that could show that it works")
	}
	if !after(8*time.Second, 8*time.Second, 1) {
		t.Error("that request got nothing either")
	}

	// The silence that it has recovered from was 8 s.
	if after(time.Second, 0, 2) || after(15*time.Second, 15*time.Second, 2) || !after(time.Second, 16*time.Second, 2) {
		t.Error("it does not get twice that time")
	}
}

func TestStall_OtherEnginesExcuseNoStuckOne(t *testing.T) {
	var s Stall
	now := time.Now()
	for i, c := range []struct {
		stuck time.Duration
		want  bool
	}{{time.Second, false}, {StallTime, true}, {time.Minute, true}, {0, false}} {
		now = now.Add(time.Second)
		progress := uint64(i + 1)
		if got := s.Observe(now, Work{Steps: progress, Parts: progress, Stuck: c.stuck}); got != c.want {
			t.Errorf("stuck for %v: stalled %v", c.stuck, got)
		}
	}
}

func TestStall_AnExpiredSuspicionTeachesNoPatience(t *testing.T) {
	var s Stall
	now := time.Now()
	s.Observe(now, Work{Steps: 1, Stuck: StallTime, Waited: StallTime})
	now = now.Add(2 * time.Minute)
	if s.Observe(now, Work{Steps: 2}) {
		t.Error("the stall outlasts the suspicion")
	}
	if !s.Observe(now.Add(StallTime), Work{Steps: 3, Stuck: StallTime, Waited: StallTime}) {
		t.Error("the next request stays on the hung engine")
	}
}

// A failed canary is a suspicion only while no request could explain it.
func TestStall_OutlastsASuspicionThatComesAndGoes(t *testing.T) {
	var s Stall
	now := time.Now()
	s.Observe(now, Work{Parts: 1, Unsure: true})
	for i, work := range []Work{
		{Parts: 1, Unsure: true, Waited: time.Minute},
		{Parts: 1, Unsure: true, Stuck: time.Minute},
		{Parts: 1, Unsure: true},
	} {
		now = now.Add(time.Minute)
		if !s.Observe(now, work) {
			t.Errorf("observation %d: it counts as working, although it has had no output", i)
		}
	}
	if s.Observe(now, Work{Parts: 2, Unsure: true}) {
		t.Error("the stall outlasts new output")
	}
}

func TestStall_EndsWithItsSuspicionWithoutACanary(t *testing.T) {
	var s Stall
	now := time.Now()
	s.Observe(now, Work{Steps: 1})
	now = now.Add(time.Minute)
	if !s.Observe(now, Work{Steps: 1, Waited: time.Minute, Stuck: time.Minute}) {
		t.Error("it is not avoided")
	}
	if s.Observe(now, Work{Steps: 1, NeedsTrial: true}) {
		t.Error("it gets no request that could show that it works")
	}
}

func TestStall_ExpiresOnlyWithoutEvidence(t *testing.T) {
	for name, c := range map[string]struct {
		work    Work
		stalled bool
	}{
		"nothing waits":          {Work{Steps: 7}, false},
		"a request waits":        {Work{Steps: 7, Waited: time.Second}, true},
		"health checks time out": {Work{Steps: 7, Unresponsive: stallMemory}, true},
	} {
		var s Stall
		now := time.Now()
		s.Observe(now, Work{Steps: 7})
		s.Observe(now.Add(StallTime), Work{Steps: 7, Waited: StallTime})
		if got := s.Observe(now.Add(StallTime+stallMemory), c.work); got != c.stalled {
			t.Errorf("%s: stalled %v", name, got)
		}
	}
}
