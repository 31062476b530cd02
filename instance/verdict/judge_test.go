// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	stReady  = pb.InstanceState_INSTANCE_STATE_READY
	stFailed = pb.InstanceState_INSTANCE_STATE_FAILED
	stDown   = pb.InstanceState_INSTANCE_STATE_DOWN
)

var quick = Limits{
	Interval: 10 * time.Millisecond, Looks: 3, Decode: 100 * time.Millisecond, Prefill: 300 * time.Millisecond,
	Idle: 60 * time.Millisecond, Canaries: 3, CanaryEvery: 50 * time.Millisecond,
}

// Whatever is seen, an engine that made a step for a client is not FAILED before the time has
// passed that the cause needs, unless canaries get errors. Nor is one that loads, and a verdict has
// a reason.
func TestJudge_NeverWhileItSteps(t *testing.T) {
	states := []pb.InstanceState{
		stReady, stReady, stReady, pb.InstanceState_INSTANCE_STATE_DRAINING, pb.InstanceState_INSTANCE_STATE_LOADING,
		pb.InstanceState_INSTANCE_STATE_WARM, stFailed,
	}
	patience := map[Cause]time.Duration{
		CauseDecode:  quick.Decode,
		CausePrefill: quick.Prefill,
		CauseCanary:  quick.Unanswered(),
		CauseSaid:    0,
	}
	found := map[Cause]int{}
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

func neverWhileItSteps(t *rapid.T, states []pb.InstanceState, patience map[Cause]time.Duration, found map[Cause]int) {
	j, now := New(quick), time.Unix(1000, 0)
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
			asked := now
			now = now.Add(gap)
			if every > 0 && i%every == 0 {
				p.Steps++
				if ends {
					p.Turnover++
				}
			}
			j.Pass(now)
			j.Look(now, preset.Look{Reach: reach, State: state, Reason: "r"})
			if reach != preset.Refused {
				if p.Steps != j.counters.latest.Steps && requests(p) > 1 {
					stepped = now
				}
				j.Progress(asked, now, p, nil)
				shown = now
			}
			if running && rapid.Bool().Draw(t, "over") {
				running = false
				j.CanaryEnded(now, outcome)
				if outcome == nil {
					passed = now
				}
				erred = outcome != nil && (erred || !errors.Is(outcome, context.DeadlineExceeded))
			} else if !running && j.WantsCanary() {
				running = true
				j.CanarySent(now)
			}
			v := j.Verdict()
			if (v.State == stFailed || v.State == stDown) && v.Reason == "" {
				t.Fatalf("%+v has no reason", v)
			}
			if v.State != stFailed {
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

// scene is a judge whose server is READY, and a clock.
type scene struct {
	*Judge
	at time.Time
}

func newScene() *scene {
	s := &scene{Judge: New(quick), at: time.Unix(1000, 0)}
	s.looks(preset.Look{Reach: preset.Answered, State: stReady}, 1)
	return s
}

func (s *scene) next() (asked, now time.Time) {
	asked = s.at.Add(quick.Interval - time.Millisecond)
	s.at = s.at.Add(quick.Interval)
	return asked, s.at
}

func (s *scene) looks(l preset.Look, n int) {
	for range n {
		_, now := s.next()
		s.Look(now, l)
	}
}

// reads shows the same counters for a time.
func (s *scene) reads(p preset.Progress, d time.Duration) {
	end := s.at.Add(d)
	for s.at.Before(end) {
		asked, now := s.next()
		s.Progress(asked, now, p, nil)
	}
}

// hangs is reads for an engine that answers no canary.
func (s *scene) hangs(p preset.Progress, d time.Duration) {
	s.run(d, context.DeadlineExceeded, func() preset.Progress { return p })
}

// run takes a reading in each interval, and returns how many canaries were sent. Each ends with
// outcome: after Limits.Idle if that is a timeout, else after one reading.
func (s *scene) run(d time.Duration, outcome error, reading func() preset.Progress) (sent int) {
	end := s.at.Add(d)
	for s.at.Before(end) {
		s.reads(reading(), quick.Interval)
		switch {
		case s.WantsCanary():
			s.CanarySent(s.at)
			sent++
		case s.canary.running &&
			(!errors.Is(outcome, context.DeadlineExceeded) || s.watched-s.canary.sentAt >= quick.Idle):
			s.CanaryEnded(s.at, outcome)
		}
	}
	return sent
}

func (s *scene) want(t *testing.T, state pb.InstanceState, reason string) {
	t.Helper()
	if v := s.Verdict(); v.State != state || !strings.Contains(v.Reason, reason) {
		t.Fatalf("it is %v (%s), want %v with %q", v.State, v.Reason, state, reason)
	}
}

// A server that wants another key turns this node away, not its clients: the file may have changed
// before the server.
func TestJudge_AnotherKey(t *testing.T) {
	s, locked := newScene(), preset.Look{Reach: preset.Silent, NeedsKey: true, Reason: "401"}
	s.looks(locked, 10*quick.Looks)
	s.want(t, stReady, "401")
	s.looks(preset.Look{Reach: preset.Refused, Reason: "refused"}, 1)
	s.looks(locked, 10*quick.Looks)
	s.want(t, stDown, "401") // another process, which has shown nothing yet
}

// A port that refuses connections is that of a new process later on: nothing of the old one counts.
func TestJudge_Restart(t *testing.T) {
	s, p := newScene(), preset.Progress{Steps: 9, Running: 1}
	s.hangs(p, quick.Prefill+4*quick.Interval)
	s.want(t, stFailed, "no progress")
	s.looks(preset.Look{Reach: preset.Refused, Reason: "refused"}, 5)
	s.want(t, stDown, "refused")
	s.looks(preset.Look{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_LOADING, Reason: "503"}, 1)
	s.want(t, pb.InstanceState_INSTANCE_STATE_LOADING, "503")
	s.looks(preset.Look{Reach: preset.Answered, State: stReady}, 1)
	s.want(t, stReady, "")
}

func TestJudge_Silence(t *testing.T) {
	s := newScene()
	silent := preset.Look{Reach: preset.Silent, Reason: "no answer"}
	s.looks(silent, quick.Looks-1)
	s.want(t, stReady, "no response to health checks")
	s.looks(silent, 1)
	s.want(t, stDown, "no response to 3 consecutive health checks: no answer")
	got, want := s.Verdict().Evidence.Silent, time.Duration(quick.Looks-1)*quick.Interval
	if got != want {
		t.Errorf("silent for %v, want %v: from when the first look was due", got, want)
	}
	// What shows its counters lives, however long its health URL takes.
	s.reads(preset.Progress{Steps: 4}, quick.Interval)
	s.want(t, stReady, "")
	// Unless another process shows them.
	for range quick.Looks {
		s.looks(silent, 1)
		s.reads(preset.Progress{Steps: 4, Aside: true}, quick.Interval)
	}
	s.want(t, stDown, "no response to 3 consecutive health checks: no answer")
	s.looks(preset.Look{Reach: preset.Refused, Reason: "refused"}, 1)
	s.want(t, stDown, "refused")
	s.looks(preset.Look{Reach: preset.Answered}, 1) // that makes no sense
	s.want(t, stDown, "no response yet")
}

// A reading that took long says how the engine stood when it was asked for, at best.
func TestJudge_SlowReading(t *testing.T) {
	s := newScene()
	s.limits.CanaryEvery = -1 // the counters alone decide
	p := preset.Progress{Steps: 9, Running: 1, Turnover: 2}
	s.reads(p, 2*quick.Interval)
	asked := s.at
	for range 2 * quick.Prefill / quick.Interval {
		_, now := s.next()
		s.Pass(now)
	}
	s.Progress(asked, s.at, p, nil)
	s.want(t, stReady, "")
	s.reads(p, quick.Interval)
	s.want(t, stFailed, "no progress")
}

// trial lets one canary end, with the counters as they are before, meanwhile and after.
func (s *scene) trial(t *testing.T, err error, before, meanwhile, after preset.Progress) {
	t.Helper()
	for range 100 {
		if s.WantsCanary() {
			break
		}
		s.reads(before, quick.Interval)
	}
	if !s.WantsCanary() {
		t.Fatalf("an idle engine is given no canary: %+v", s.Judge)
	}
	s.CanarySent(s.at)
	if s.WantsCanary() {
		t.Fatal("two canaries at a time")
	}
	s.reads(meanwhile, quick.Idle)
	s.CanaryEnded(s.at, err)
	s.reads(after, quick.Interval)
}

func TestJudge_Canaries(t *testing.T) {
	idle := preset.Progress{Steps: 9, Turnover: 2}
	with := func(running uint32) preset.Progress {
		p := idle
		p.Running = running
		return p
	}
	late, broken := fmt.Errorf("canary: %w", context.DeadlineExceeded), errors.New("500")
	for _, tc := range []struct {
		name             string
		err              error
		meanwhile, after preset.Progress
		failed           bool
	}{
		{"an error", broken, with(1), idle, true},
		{"given up, and taken back", late, with(1), idle, true},
		{"behind real work", late, with(2), idle, false},
		{"real work is there after it", late, with(1), with(2), false},
		{"an error beside real work", broken, with(2), with(1), true},
		{"success", nil, with(1), idle, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			s := newScene()
			s.reads(idle, quick.Interval)
			for i := range 2 * quick.Canaries {
				if v := s.Verdict(); v.State == stFailed && i < quick.Canaries {
					t.Fatalf("FAILED after %d: %s", i, v.Reason)
				}
				s.trial(t, tc.err, idle, tc.meanwhile, tc.after)
			}
			if got := s.Verdict().State == stFailed; got != tc.failed {
				t.Fatalf("FAILED is %v, want %v: %+v", got, tc.failed, s.Verdict())
			}
		})
	}
	t.Run("since when", func(t *testing.T) {
		s := newScene()
		s.reads(idle, quick.Interval)
		s.trial(t, nil, idle, with(1), idle)
		proven := s.at.Add(-quick.Interval) // trial reads once more
		for range quick.Canaries {
			s.trial(t, broken, idle, with(1), idle)
		}
		s.want(t, stFailed, "3 consecutive canaries failed")
		got, want := s.Verdict().Evidence.Silent, s.at.Sub(proven)
		if got != want {
			t.Fatalf("nothing has shown for %v that it works, want %v", got, want)
		}
	})
	t.Run("errors, and the last one times out", func(t *testing.T) {
		s := newScene()
		s.reads(idle, quick.Interval)
		for range quick.Canaries - 1 {
			s.trial(t, broken, idle, with(1), idle)
		}
		s.trial(t, late, idle, with(1), idle)
		s.want(t, stFailed, "3 consecutive canaries failed and no request succeeded")
	})
	t.Run("stuck in the engine", func(t *testing.T) {
		s := newScene()
		s.reads(idle, quick.Interval)
		for i := range uint32(quick.Canaries) {
			s.trial(t, late, with(i), with(i+1), with(i+1))
		}
		s.want(t, stFailed, "3 consecutive canaries failed with no other requests visible")
		s.trial(t, nil, with(3), with(4), idle)
		s.want(t, stReady, "")
	})
	t.Run("errors in quick succession", func(t *testing.T) {
		s := newScene()
		s.limits.Idle = 10 * quick.Idle
		s.reads(idle, 2*quick.CanaryEvery)
		begin := s.at
		for s.Verdict().State != stFailed {
			if s.WantsCanary() {
				s.CanarySent(s.at)
				s.CanaryEnded(s.at, broken)
			}
			s.reads(idle, quick.Interval)
		}
		if took := s.at.Sub(begin); took < s.limits.Unanswered() {
			t.Fatalf("FAILED after %v, a hiccup may last %v", took, s.limits.Unanswered())
		}
	})
	t.Run("turned away", func(t *testing.T) {
		s := newScene()
		s.reads(idle, quick.Interval)
		for range 3 * quick.Canaries {
			s.trial(t, fmt.Errorf("%w: 429", preset.ErrBusy), idle, idle, idle)
			s.want(t, stReady, "")
		}
		// Nor does it clear an engine of the failures before it.
		s.trial(t, broken, idle, idle, idle)
		s.trial(t, preset.ErrBusy, idle, idle, idle)
		s.trial(t, broken, idle, idle, idle)
		s.want(t, stReady, "")
		s.trial(t, broken, idle, idle, idle)
		s.want(t, stFailed, "500")
	})
	t.Run("without a key", func(t *testing.T) {
		s := newScene()
		s.reads(idle, quick.Interval)
		for range 3 * quick.Canaries {
			s.trial(t, fmt.Errorf("%w: 401", preset.ErrKey), idle, idle, idle)
			s.want(t, stReady, "hang detection is unavailable while idle: no access: 401")
		}
		s.trial(t, nil, idle, idle, idle)
		if v := s.Verdict(); v.Reason != "" {
			t.Errorf("it has the key now, and the reason is %q", v.Reason)
		}
	})
	t.Run("none can be sent", func(t *testing.T) {
		s := newScene()
		s.reads(idle, quick.Interval)
		s.trial(t, preset.ErrUnsupported, idle, idle, idle)
		s.reads(idle, time.Second)
		if s.WantsCanary() {
			t.Fatal("a server that can run no canary is sent another one")
		}
		// What it was found guilty of ends with the work.
		s.reads(with(1), 2*quick.Prefill)
		s.want(t, stFailed, "no progress for 300ms")
		s.reads(idle, quick.Interval)
		s.want(t, stReady, "")
	})
	t.Run("only idle and counted", func(t *testing.T) {
		s := newScene()
		s.looks(preset.Look{Reach: preset.Answered, State: stReady}, 50)
		if s.WantsCanary() {
			t.Fatal("nothing is known of its work")
		}
		s.reads(with(1), 2*quick.CanaryEvery)
		if s.WantsCanary() {
			t.Fatal("it has work")
		}
		s.reads(idle, 2*quick.CanaryEvery)
		s.looks(preset.Look{Reach: preset.Answered, State: pb.InstanceState_INSTANCE_STATE_WARM}, 1)
		s.reads(idle, 2*quick.CanaryEvery)
		if s.WantsCanary() {
			t.Fatal("it sleeps, and may not survive a request")
		}
		s.looks(preset.Look{Reach: preset.Answered, State: stReady}, 1)
		s.reads(idle, 2*quick.CanaryEvery)
		if !s.WantsCanary() {
			t.Fatal("it is awake again")
		}
		s.Progress(s.at, s.at, idle, errors.New("timeout"))
		if s.WantsCanary() {
			t.Fatal("its counters cannot be read")
		}
	})
}

// The reason goes to the log, where each change costs a write.
func TestJudge_ReasonsAreSteady(t *testing.T) {
	s := newScene()
	s.limits.CanaryEvery = -1
	last, changes := "", 0
	for i := range 200 {
		s.looks(preset.Look{Reach: preset.Answered, State: stReady, Reason: fmt.Sprint("200 in ", i)}, 1)
		asked, now := s.next()
		s.Progress(asked, now, preset.Progress{Steps: 7, Running: 1 + uint32(i)}, nil)
		if i%3 == 0 {
			s.Progress(asked, now, preset.Progress{}, fmt.Errorf("port %d", i))
		}
		if r := s.Verdict().Reason; r != last {
			last = r
			changes++
		}
	}
	t.Log(changes, last)
	s.want(t, stFailed, "no progress for 300ms, longer than a prompt may take")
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
		"fail-after -1 must be":                func(l *Limits) { l.Looks = -1 },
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

// A gate waits longer for the first request of a server, so it must know of each canary that passed.
func TestJudge_CountsTheCanaryOfAPromotion(t *testing.T) {
	s := newScene()
	s.reads(preset.Progress{Steps: 9}, quick.Interval)
	s.Tested(nil)
	if got := s.Verdict().Suspicion.Canaries; got != 1 {
		t.Errorf("%d canaries have passed, want 1", got)
	}
}
