// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/status/condition"
)

const slowToken = 20 * fastToken

func TestSpeed_AServerThatReturnsFarSlower(t *testing.T) {
	known := counting(t).Baseline()
	if known != (Baseline{CanaryPassed: true, TokenTime: fastToken}) {
		t.Fatalf("the baseline is %+v", known)
	}

	for name, hasOthers := range map[string]bool{"beside others": true, "like all others": false} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, Config{Limits: Defaults})
			w.NewModel(known)
			w.hasOthers(hasOthers)
			w.answer = sampleAt(slowToken)
			w.becomes(ejected, 0, 5*second, nil)
			w.wantCause(condition.Slow, "as long per token as before, which was 20ms")

			if hasOthers { // it gets one restart
				w.becomes(restarted, 0, time.Minute, nil)
				w.NewProcess()
			}
			w.stays(ejected, time.Hour, nil)

			w.answer = sampleAt(fastToken)
			w.becomes(ok, 0, 11*second, nil)
		})
	}
}

func TestSpeed_AServerThatIsNeverIdle(t *testing.T) {
	w := newWorld(t, Config{Limits: Defaults})
	w.NewModel(Baseline{CanaryPassed: true, TokenTime: fastToken})
	w.run(second, w.streams)
	w.seen.TokenTime = slowToken
	w.stays(ejected, time.Hour, w.streams)
}

func TestSpeed_SlowAnswersAreOnlyASuspicion(t *testing.T) {
	w := counting(t)
	w.stays(ok, time.Minute, func() {
		w.streams()
		w.seen.TokenTime += slowToken // a full batch, or a long context
	})
	w.leaves()
	w.stays(ok, time.Hour, nil)
}

func TestSpeed_OneSlowSampleMayHaveCompiled(t *testing.T) {
	w := newWorld(t, Config{Limits: Defaults})
	w.NewModel(Baseline{CanaryPassed: true, TokenTime: fastToken})
	w.answer = sampleAt(slowToken)
	w.stays(ok, second, nil)
	w.answer = sampleAt(fastToken)
	w.stays(ok, time.Hour, nil)
}

func TestWrongAnswers(t *testing.T) {
	t.Run("that a sample confirms", func(t *testing.T) {
		w := newWorld(t, Config{Limits: Defaults})
		w.run(15*second, nil) // its first samples have only just passed
		w.answer = evidence.Sample{Failed: true}
		w.seen.BadAnswers = 10 * suspiciousRun // a batch
		w.becomes(ejected, 0, second, nil)
		w.wantCause(condition.WrongAnswers, "a canary confirmed")
		w.becomes(restarted, 0, time.Minute, nil)

		w.NewProcess()
		w.stays(ejected, time.Hour, nil)
		w.wantCause(condition.StillWrong, "also after a restart")
	})
	t.Run("of the last server", func(t *testing.T) {
		w := counting(t)
		w.hasOthers(false)
		w.answer = evidence.Sample{}
		w.seen.BadAnswers = suspiciousRun
		w.becomes(restarted, 0, 10*second, nil)
	})
	t.Run("that clients have asked for", func(t *testing.T) {
		w := counting(t)
		w.own = 0
		w.stays(ok, 10*time.Minute, func() {
			bad := w.seen.BadAnswers + 1
			w.streams()
			w.seen.BadAnswers = bad
		})
		if w.own > 21 {
			t.Errorf("they have cost %d samples", w.own)
		}
	})
}

func TestSpeed_BesidePeers(t *testing.T) {
	for measured, want := range map[evidence.Slowdown]float64{
		{Streams: 4}:               4,
		{Streams: 2}:               0,
		{Responses: 4}:             0,
		{Responses: 6}:             6,
		{Streams: 1, Responses: 6}: 0,
	} {
		w := counting(t)
		w.seen.Slowdown = measured
		w.stays(ok, time.Minute, nil)
		if got := w.Decision().Suspicion.Slowdown; got != want {
			t.Errorf("with %+v, the slowdown is %v, want %v", measured, got, want)
		}

		w.Swaps(evidence.Memory{})
		if got := w.Decision().Suspicion.Slowdown; got != 0 {
			t.Errorf("a server that may have a larger model has the slowdown %v", got)
		}
	}
}
