// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/hastate/hastate/instance/preset"
)

func steady(p preset.Progress) func() preset.Progress { return func() preset.Progress { return p } }

// stepping makes a step before each reading. With completes, a request also succeeds.
func stepping(p preset.Progress, completes bool) func() preset.Progress {
	return func() preset.Progress {
		p.Steps++
		if completes {
			p.Completed++
		}
		return p
	}
}

func TestJudge_AsksBeforeFailingOnCounters(t *testing.T) {
	quiet := preset.Progress{Steps: 9, Queued: 1}
	s := newScene()
	s.reads(quiet, 2*quick.Prefill) // no canary has been sent yet
	s.want(t, stReady, "")
	for range 10 * quick.Prefill / quick.Interval {
		s.run(quick.Interval, nil, steady(quiet))
		s.want(t, stReady, "")
	}
	s.want(t, stReady, "some requests make no progress, but the engine answers canaries")
	for _, outcome := range []error{
		context.DeadlineExceeded, preset.ErrBusy, preset.ErrKey, preset.ErrUnsupported, errors.New("500"),
	} {
		s := newScene()
		s.run(quick.Prefill-quick.Interval, outcome, steady(quiet))
		s.want(t, stReady, "")
		s.run(4*quick.Interval, outcome, steady(quiet))
		s.want(t, stFailed, "no progress for 300ms")
	}
}

// A model without a canary cannot prove that it works, but requests that wait for their client are
// no evidence against it.
func TestJudge_ParkedRequestsWithoutCanary(t *testing.T) {
	s := newScene()
	s.run(3*quick.Prefill, preset.ErrUnsupported, steady(preset.Progress{Steps: 9, Queued: 1, Parked: 1}))
	s.want(t, stReady, "no canary")
	s.run(2*quick.Prefill, preset.ErrUnsupported, steady(preset.Progress{Steps: 9, Queued: 2, Parked: 1}))
	s.want(t, stFailed, "no progress")
}

// The canary that confirms a stall shows up in the queue, where it must not pass for a new prompt.
func TestJudge_ConfirmingCanaryKeepsTheLimit(t *testing.T) {
	s, p := newScene(), preset.Progress{Steps: 8, Running: 2, Turnover: 2}
	s.reads(p, quick.Interval)
	p.Steps++
	s.run(quick.Decode+4*quick.Interval, context.DeadlineExceeded, func() preset.Progress {
		if s.canary.running {
			p.Queued, p.Turnover = 1, 3
		}
		return p
	})
	s.want(t, stFailed, "no progress for 100ms")
}

func TestJudge_StepsExcuseNoError(t *testing.T) {
	broken := errors.New("500 Compute error")
	for name, p := range map[string]preset.Progress{
		"idle at each reading": {},
		"never idle":           {Running: 3, Completed: 5},
		"hidden work":          {Hidden: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene()
			s.run(quick.Prefill+2*quick.Unanswered(), broken, stepping(p, false))
			s.want(t, stFailed, "Compute error")
			if MayBePrompt(s.Verdict().Reason) {
				t.Errorf("an error response is taken for a long prompt: %s", s.Verdict().Reason)
			}
			s.run(2*quick.Interval, broken,
				stepping(preset.Progress{Steps: s.counters.latest.Steps, Completed: 9}, true))
			s.want(t, stReady, "")
		})
	}
}

// Each canary causes a step and gets no response, as when SGLang's detokenizer hangs.
func TestJudge_OwnStepsAreNoSignOfLife(t *testing.T) {
	for _, shown := range []uint32{0, 1} {
		t.Run(fmt.Sprint(shown, " running"), func(t *testing.T) {
			s, p := newScene(), preset.Progress{Steps: 9}
			s.run(quick.CanaryEvery+2*quick.Unanswered(), context.DeadlineExceeded, func() preset.Progress {
				p.Running = 0
				if s.canary.running {
					p.Running = shown
					if s.watched == s.canary.sentAt {
						p.Steps++
					}
				}
				return p
			})
			s.want(t, stFailed, "3 consecutive canaries failed")
		})
	}
}

func TestJudge_NoCanaryWhileRequestsComplete(t *testing.T) {
	for _, p := range []preset.Progress{{}, {Running: 4, Queued: 500}, {Hidden: true}} {
		s := newScene()
		if sent := s.run(10*quick.Prefill, errors.New("500"), stepping(p, true)); sent > 0 || s.Verdict().Reason != "" {
			t.Errorf("%+v: %d canaries, %+v", p, sent, s.Verdict())
		}
	}
}

func TestJudge_WarnsWhenNothingCompletes(t *testing.T) {
	s := newScene()
	crawl := stepping(preset.Progress{Running: 4, Queued: 487, Completed: 7, Turnover: 7}, false)
	s.run(quick.Prefill-quick.Interval, context.DeadlineExceeded, crawl)
	if r := s.Verdict().Reason; r != "" {
		t.Fatalf("warned too early: %s", r)
	}
	if sent := s.run(3*quick.Prefill, context.DeadlineExceeded, crawl); sent > 3 {
		t.Errorf("%d canaries were added to a full queue", sent)
	}
	s.want(t, stReady, "requests are queued, and none has completed for 300ms")
	p := crawl()
	p.Completed++
	s.reads(p, quick.Interval)
	if r := s.Verdict().Reason; r != "" {
		t.Errorf("a request has completed, and the reason is %q", r)
	}

	// Clients keep the engine stepping, but no response leaves it.
	s = newScene()
	s.run(quick.CanaryEvery+quick.Interval, context.DeadlineExceeded, steady(preset.Progress{Completed: 7}))
	s.run(2*quick.Prefill, context.DeadlineExceeded, stepping(preset.Progress{Running: 2, Completed: 7}, false))
	s.want(t, stReady, "canaries time out, and no request has completed")
}

func TestJudge_UnsupportedCanaryIsRetried(t *testing.T) {
	s, idle := newScene(), steady(preset.Progress{Steps: 9})
	sent := s.run(
		retryUnsupported*quick.CanaryEvery,
		fmt.Errorf("%w: it only transcribes", preset.ErrUnsupported),
		idle,
	)
	if sent != 1 {
		t.Errorf("%d canaries, want 1", sent)
	}
	s.want(t, stReady, "no canary: it only transcribes")
	s.run(3*quick.CanaryEvery, nil, idle)
	if r := s.Verdict().Reason; r != "" {
		t.Errorf("a canary has passed, and the reason is %q", r)
	}
}

func TestJudge_ShowsWarningOfLook(t *testing.T) {
	s := newScene()
	s.looks(preset.Look{Reach: preset.Answered, State: stReady, Warning: "cannot list its models"}, 1)
	s.want(t, stReady, "cannot list its models")
}

// A stalled engine may be slow to show its counters. That must not delay the confirming canary.
func TestJudge_ConfirmsBetweenReadings(t *testing.T) {
	s := newScene()
	s.reads(preset.Progress{Steps: 9, Running: 1}, quick.Interval)
	for range (quick.Prefill - quick.Idle) / quick.Interval {
		if s.WantsCanary() {
			t.Fatal("a canary is wanted too early")
		}
		_, now := s.next()
		s.Pass(now)
	}
	if !s.WantsCanary() {
		t.Fatal("no canary is wanted")
	}
}
