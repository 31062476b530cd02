// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var quick = Limits{
	Interval: 10 * time.Millisecond, Probes: 3, Decode: 100 * time.Millisecond, Prefill: 300 * time.Millisecond,
	Idle: 60 * time.Millisecond, Canaries: 3, CanaryEvery: 50 * time.Millisecond,
}

// Whatever is seen, an engine that made a step for a client is not FAILED before the time has
// passed that the cause needs, unless canaries get errors. Nor is one that loads, and a decision has
// a reason.
func TestTracker_NeverWhileItSteps(t *testing.T) {
	states := []pb.InstanceState{
		ready, ready, ready, pb.InstanceState_INSTANCE_STATE_DRAINING, pb.InstanceState_INSTANCE_STATE_LOADING,
		pb.InstanceState_INSTANCE_STATE_WARM, failed,
	}
	patience := map[string]time.Duration{
		CauseDecode:  quick.Decode,
		CausePrefill: quick.Prefill,
		CauseCanary:  quick.Unanswered(),
		CauseSaid:    0,
	}
	found := map[string]int{}
	// Some causes are rare in random traces: it goes on until all were seen.
	for round := 0; round < 50 && len(found) < len(patience); round++ {
		rapid.Check(t, func(t *rapid.T) { neverWhileItSteps(t, states, patience, found) })
	}
	for cause := range patience {
		if found[cause] == 0 {
			t.Errorf("no trace has led to FAILED by %q: the test proves nothing of it", cause)
		}
	}
}

func neverWhileItSteps(t *rapid.T, states []pb.InstanceState, patience map[string]time.Duration, found map[string]int) {
	tracker, now := New(Config{Limits: quick, TrustsCanary: true}), time.Unix(1000, 0)
	p := preset.Progress{Steps: 5}
	var stepped, shown, passed time.Time
	erred := false
	running := false
	// Most traces keep to a mood for a while, or nothing would ever stand still.
	for range rapid.IntRange(1, 12).Draw(t, "moods") {
		state := rapid.SampledFrom(states).Draw(t, "state")
		reach := rapid.SampledFrom([]preset.Reach{
			preset.Answered, preset.Answered, preset.Silent, preset.Refused,
		}).Draw(t, "reach")
		p.Running, p.Queued = rapid.SampledFrom([]uint32{0, 0, 1, 3}).Draw(t,
			"running"), rapid.SampledFrom([]uint32{0, 0, 2}).Draw(t, "queued")
		every := rapid.SampledFrom([]int{0, 0, 1, 9, 25}).Draw(t, "every")
		ends := rapid.Bool().Draw(t, "ends")
		outcome := rapid.SampledFrom([]error{nil, errors.New("500"), context.DeadlineExceeded}).Draw(t, "outcome")
		for i := range rapid.IntRange(1, 60).Draw(t, "ticks") {
			gap := time.Duration(rapid.IntRange(1, 15).Draw(t, "gap")) * time.Millisecond
			now = now.Add(gap)
			if every > 0 && i%every == 0 {
				p.Steps++
				if ends {
					p.Turnover++
				}
			}
			tracker.Pass(now)
			tracker.Probe(now, preset.Probe{Reach: reach, State: state, Reason: "r"})
			if reach != preset.Refused {
				if p.Steps != tracker.Decision().Numbers.Steps && p.Running > 1 && p.Queued > 0 {
					stepped = now
				}
				tracker.Counters(now, p, nil)
				shown = now
			}
			if running && rapid.Bool().Draw(t, "over") {
				running = false
				tracker.CanaryEnded(now, outcome)
				if outcome == nil {
					passed = now
				}
				erred = outcome != nil && (erred || !errors.Is(outcome, context.DeadlineExceeded))
			} else if !running && tracker.WantsCanary() {
				running = true
				tracker.CanarySent(now)
			}
			v := tracker.Decision()
			if (v.State == failed || v.State == down) && v.Reason == "" {
				t.Fatalf("%+v has no reason", v)
			}
			if v.State != failed {
				continue
			}
			found[v.Cause]++
			least, known := patience[v.Cause]
			if !known || now.Sub(passed) < least || now.Sub(stepped) < least && (v.Cause != CauseCanary || !erred) {
				t.Fatalf("FAILED by %q %v after a step, shown %v ago: %s",
					v.Cause, now.Sub(stepped), now.Sub(shown), v.Reason)
			}
			if reach == preset.Answered && state == pb.InstanceState_INSTANCE_STATE_LOADING {
				t.Fatalf("FAILED while loading: %s", v.Reason)
			}
		}
	}
}

func TestLimits_Validate(t *testing.T) {
	if err := (Limits{}).WithDefaults().Validate(); err != nil {
		t.Fatal(err)
	}
	if err := quick.Validate(); err != nil {
		t.Fatal(err)
	}
	if got := (Limits{Prefill: 5 * time.Second}).WithDefaults().Decode; got != 5*time.Second {
		t.Fatalf("stall-decode is %v by default with a stall-prefill of 5s", got)
	}
	for want, change := range map[string]func(*Limits){
		"stall-decode 30ms must be between 4 intervals, 40ms": func(l *Limits) { l.Decode = 30 * time.Millisecond },
		"raise stall-prefill":                  func(l *Limits) { l.Decode = time.Second },
		"stall-idle 48h0m0s must be":           func(l *Limits) { l.Idle = 48 * time.Hour },
		"canaries 0 must be":                   func(l *Limits) { l.Canaries = 0 },
		"fail-after -1 must be":                func(l *Limits) { l.Probes = -1 },
		"canary-interval 1ms must be":          func(l *Limits) { l.CanaryEvery = time.Millisecond },
		"stall-prefill 1m0s must be between 4": func(l *Limits) { l.Interval, l.Prefill = 20*time.Second, time.Minute },
	} {
		l := quick
		change(&l)
		if err := l.Validate(); !errors.Is(err, hastate.ErrInvalid) || !strings.Contains(err.Error(), want) {
			t.Errorf("error is %v, want %q in it", err, want)
		}
	}
}
