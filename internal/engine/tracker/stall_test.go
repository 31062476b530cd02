// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const second = time.Second

func TestStall_EjectsQuicklyAndRestartsLate(t *testing.T) {
	w := counting(t)
	w.stays(ok, time.Minute, w.streams)
	w.result = errHangs
	w.becomes(ejected, 5*second, 6*second, w.pauses)
	w.wantCause(condition.Stalled, ReasonStalled)

	w.leaves() // its requests have moved
	w.becomes(restarted, 290*second, 310*second, nil)
}

func TestStall_WithoutAGate(t *testing.T) {
	w := counting(t)
	w.reading.Running = 1 // a hung engine does not count the canary
	w.run(time.Minute, func() { w.reading.Steps++ })
	w.result = errHangs
	w.becomes(ejected, 5*second, 6*second, nil)
}

func TestStall_ACompileIsNotKilled(t *testing.T) {
	w := counting(t)
	w.run(time.Minute, w.streams)
	w.result = errHangs
	w.becomes(ejected, 0, 6*second, w.pauses)
	w.stays(ejected, 280*second, w.pauses)
	w.result = nil
	w.stays(ok, time.Minute, w.streams)
}

func TestStall_AServerThatRecoversGetsMoreTime(t *testing.T) {
	w := counting(t)
	stalls := func() {
		w.run(second, w.streams)
		w.result = errHangs
	}
	stalls()
	w.run(20*second, w.pauses)
	stalls()
	w.stays(ok, 30*second, w.pauses)

	w.result = nil
	w.run(patienceTime+second, w.streams)
	stalls()
	w.becomes(ejected, 5*second, 6*second, w.pauses)
}

func TestStall_TheUsersLimitsWin(t *testing.T) {
	limits := Defaults
	limits.Decode = 12 * second
	limits.Prefill = 40 * second

	w := newWorld(t, Config{Limits: limits})
	w.reading.Turnover = 1
	w.run(time.Minute, func() {
		w.streams()
		w.reading.Reading++ // vLLM's cache grows with each step
	})
	w.result = errHangs
	w.becomes(restarted, 12*second, 15*second, w.pauses)
	w.wantCause(condition.Stalled, "no progress for 12s")
	w.reading.Steps++ // a canary's, which reaches no client
	w.reading.Turnover++
	w.stays(restarted, interval, w.pauses)
	w.wantCause(condition.Stalled, "no progress for 12s")

	w = newWorld(t, Config{Limits: limits})
	w.run(time.Minute, nil)
	w.result = errHangs
	w.becomes(restarted, 40*second, 42*second, w.waits)
	w.wantCause(condition.StalledInPrompt, "no progress for 40s")
}

func TestStall_OneSilentRequestIsNoEvidence(t *testing.T) {
	t.Run("the engine makes steps", func(t *testing.T) {
		w := counting(t)
		w.run(second, w.streams)
		w.stays(ok, 2*WorkTime, func() {
			w.pauses()
			w.reading.Steps++
		})
	})
	t.Run("it passes canaries", func(t *testing.T) {
		w := counting(t)
		w.reading.Queued = 1
		w.stays(ok, 2*WorkTime, w.waits)
	})
	t.Run("a tool call is held back", func(t *testing.T) {
		w := chatting(t)
		w.run(second, w.streams)
		w.stays(ok, minWaitLimit-second, w.isHeldBack)
		w.run(time.Minute, w.isHeldBack) // this one sets a record
		w.run(patienceTime, w.streams)
		w.stays(ok, 4*time.Minute, w.isHeldBack)
	})
	t.Run("a stream of events is open", func(t *testing.T) {
		w := opaque(t)
		w.seen.Requests = 1
		w.seen.Busy = true
		w.seen.CPU = evidence.CPUIdle
		w.stays(ok, time.Hour, nil)
	})
}

func TestStall_WithoutCounters(t *testing.T) {
	t.Run("a stream pauses", func(t *testing.T) {
		w := opaque(t)
		w.run(second, w.streams)
		w.becomes(ejected, 5*second, 6*second, w.pauses)
	})
	t.Run("a request takes far longer than any before", func(t *testing.T) {
		w := opaque(t)
		w.seen.CPU = evidence.CPUIdle
		w.becomes(ejected, minWaitLimit, minWaitLimit+second, w.waits)
	})
	t.Run("it blocks while it waits for its GPU", func(t *testing.T) {
		w := opaque(t)
		w.seen.CPU = evidence.CPUIdle
		w.fallsSilent()
		w.stays(ok, minWaitLimit-second, w.waits)
	})
	t.Run("one of the model's has taken as long", func(t *testing.T) {
		w := opaque(t)
		w.seen.LongestAnswered = time.Minute
		w.run(interval, nil)
		w.leaves()
		w.NewProcess()
		w.becomes(ejected, waitFactor*time.Minute, waitFactor*time.Minute+2*second, w.waits)
	})
	t.Run("text is not generated without the CPU", func(t *testing.T) {
		w := chatting(t)
		w.seen.CPU = evidence.CPUIdle
		w.result = errHangs
		w.becomes(ejected, 5*second, 6*second, func() {
			w.waits()
			w.seen.TextWait += interval
		})
	})
	t.Run("it gets another chance if no canary can test it", func(t *testing.T) {
		w := opaque(t)
		w.run(second, w.streams)
		w.run(6*second, w.pauses)
		w.leaves()
		w.becomes(ok, readmitAfter, readmitAfter+second, nil)
	})
}

func TestStall_AJobIsNotKilled(t *testing.T) {
	w := opaque(t)
	w.seen.Jobs++
	w.run(interval, nil)
	w.fallsSilent()
	w.becomes(ejected, minWaitLimit-second, minWaitLimit, nil)
	w.stays(ejected, WorkTime-minWaitLimit-second, nil)
	w.becomes(isDown, 0, 2*second, nil)
}

func TestStall_AWaitingClientKeepsItsServer(t *testing.T) {
	t.Run("for as long as it waits", func(t *testing.T) {
		w := opaque(t)
		w.run(minWaitLimit, w.waits)
		w.stays(ejected, time.Hour, w.waits)
		w.leaves()
		w.stays(ejected, second, nil)
		w.becomes(restarted, minWaitLimit-2*second, minWaitLimit, w.waits)
	})
	t.Run("and after it has left, if the next is served", func(t *testing.T) {
		w := opaque(t)
		w.run(time.Hour, w.waits)
		w.leaves()
		w.stays(ejected, 20*second, w.waits)
		w.answers()
		w.stays(ok, time.Minute, nil)
	})
	t.Run("unless it came after the limit", func(t *testing.T) {
		w := opaque(t)
		w.becomes(restarted, 2*WorkTime, 2*WorkTime+2*time.Minute, func() {
			w.waits()
			w.seen.LongestWait = min(w.seen.LongestWait, time.Minute) // each client gives up then
			w.seen.Unanswered = w.seen.LongestWait
		})
	})
	t.Run("or the user has set a limit", func(t *testing.T) {
		w := opaque(t)
		w.cfg.StallIsSet = true
		w.becomes(restarted, 2*WorkTime, 2*WorkTime+second, w.waits)
	})
}

func TestStall_StreamsAreHedgedBeforeTheServerIsEjected(t *testing.T) {
	w := counting(t)
	hedgedAfter := func() (pause time.Duration) {
		w.result = errHangs
		for ; w.Decision().Suspicion.Stuck == 0; pause += interval {
			w.stays(ok, interval, w.pauses)
		}
		return pause
	}
	w.run(time.Minute, w.streams)
	if got := hedgedAfter(); got != hedgeAfter {
		t.Errorf("an engine with quick steps is hedged after %v", got)
	}

	w.run(second, w.pauses)
	w.run(time.Minute, w.streams)
	if got := hedgedAfter(); got != 4*second {
		t.Errorf("an engine that has taken 2 s for a step is hedged after %v", got)
	}
}

func TestStall_AnyRequestIsHedgedAsSoon(t *testing.T) {
	w := counting(t)
	w.result = errHangs
	w.stays(ok, hedgeAfter, w.waits)
	if got := w.Decision().Suspicion; got.Stuck == 0 || !got.Brief {
		t.Errorf("the verdict is %+v", got)
	}
}

func TestStall_LateCountersAreNoStall(t *testing.T) {
	for name, test := range map[string]struct{ firstStepAfter, hedgedAfter time.Duration }{
		"prompt":                    {0, hedgeAfter},
		"late":                      {3 * second, 5 * second},
		"without the first request": {time.Minute, hedgeAfter},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t, Config{Limits: Defaults})
			w.run(2*interval, nil) // its first canary passes
			w.run(test.firstStepAfter, nil)
			w.reading.Steps++
			w.run(time.Hour, nil)

			w.result = errHangs
			var waited time.Duration
			for ; w.Decision().Suspicion.Stuck == 0; waited += interval {
				w.run(interval, w.waits)
			}
			if waited != test.hedgedAfter {
				t.Errorf("a request is hedged after %v, want %v", waited, test.hedgedAfter)
			}
		})
	}
}

func TestStall_TheUsersCanaryStandsInForCounters(t *testing.T) {
	for name, c := range map[string]struct {
		canary  error
		longest time.Duration
		hedged  bool
	}{
		"it waits too":                   {canary: errHangs, hedged: true},
		"it passes":                      {},
		"the server has taken that long": {canary: errHangs, longest: 6 * second},
	} {
		w := newWorld(t, Config{Limits: Limits{Blind: true}.WithDefaults(), TrustsCanary: true})
		w.readErr = preset.ErrUnsupported
		w.run(time.Minute, func() { w.seen.Output++ })
		w.seen.LongestAnswered = c.longest
		w.result = c.canary
		w.stays(ok, ejectAfter+second, w.waits)
		if got := w.Decision().Suspicion; (got.Stuck > 0) != c.hedged {
			t.Errorf("if %s, the verdict is %+v", name, got)
		}
	}
}

func TestDoubt_NeedsNoProofAndStaysOutOfStatus(t *testing.T) {
	for name, trouble := range map[string]func(*world){
		"a request waits": (*world).waits,
		"it refuses":      func(w *world) { w.seen.Refusals++ },
		"it fails": func(w *world) {
			w.seen.BadAnswers++
			w.seen.LastFailed = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := opaque(t)
			w.stays(ok, 3*second, func() { trouble(w) })
			if got := w.Decision(); !got.Suspicion.Doubtful || got.Reason != "" {
				t.Errorf("the decision is %+v", got)
			}
			w.answers()
			if w.Decision().Suspicion.Doubtful {
				t.Error("a success has not ended the doubt")
			}
		})
	}
}

func TestStall_AnIdleServerIsRestartedSoon(t *testing.T) {
	w := counting(t)
	w.result = errHangs
	w.becomes(ejected, 0, 21*second, nil)
	w.becomes(restarted, 15*second, 25*second, nil)
	w.wantCause(condition.Stalled, "no other requests visible")
}

func TestStall_TheFirstRequestMayCompile(t *testing.T) {
	w := newWorld(t, Config{Limits: Defaults})
	w.result = errHangs
	w.stays(ok, WorkTime, nil)
	if got := w.Decision(); got.State != pb.InstanceState_INSTANCE_STATE_LOADING || got.Code != condition.WarmingUp {
		t.Errorf("it is %v (%s)", got.State, got.Reason)
	}
	w.becomes(restarted, 0, 20*second, nil)
}

// SGLang's scheduler goes on if its detokenizer hangs.
func TestStall_StepsWhoseOutputIsLost(t *testing.T) {
	w := counting(t)
	w.run(second, w.streams)
	w.result = errHangs
	w.becomes(ejected, 5*second, 21*second, func() {
		w.pauses()
		w.reading.Steps++
	})
	w.stays(ok, second, w.streams)
}

func TestStall_TimeCountsOnlyWhileTheNodeRuns(t *testing.T) {
	w := counting(t)
	w.run(second, w.streams)
	w.result = errHangs
	w.at = w.at.Add(time.Hour)
	w.seen.LongestWait = time.Hour
	w.stays(ok, 3*second, w.pauses)
}

func TestStall_EnginesAreJudgedApart(t *testing.T) {
	for name, c := range map[string]struct {
		// shown is how many requests the second engine shows, and old how many the gate has.
		shown uint32
		old   int
		want  outcome
	}{
		"it hangs with requests":     {2, 3, restarted},
		"it hangs in its first step": {0, 2, restarted},
		"it is idle":                 {0, 1, ok},
	} {
		t.Run(name, func(t *testing.T) {
			w := counting(t)
			firstEngineWorks := func() {
				w.streams()
				w.seen.Old = c.old
				w.reading.Running += c.shown
				w.reading.Engines = &evidence.Engines{
					"0": {Steps: w.reading.Steps, Requests: 1},
					"1": {Requests: c.shown},
				}
			}
			if c.want == ok {
				w.stays(ok, 2*WorkTime, firstEngineWorks)
				return
			}
			w.result = errHangs
			w.becomes(ejected, 5*second, 6*second, firstEngineWorks)
			w.wantCause(condition.Stalled, "engine 1")
			w.becomes(restarted, 290*second, WorkTime, firstEngineWorks)
		})
	}
}

func TestStall_AQueueBesideAnIdleEngine(t *testing.T) {
	for other, want := range map[uint32]bool{0: true, 1: false} {
		w := counting(t)
		w.run(second, func() {
			steps := w.reading.Steps + 1
			w.reading = preset.Progress{Steps: steps, Running: 1 + other, Queued: 2}
			w.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: 3}, "1": {Requests: other}}
		})
		if got := w.Decision().Suspicion.PartlyIdle; got != want {
			t.Errorf("with %d requests at the second engine, PartlyIdle is %v", other, got)
		}
	}
}

// Requests that wait for their client, such as for more audio, are no evidence.
func TestStall_ParkedRequests(t *testing.T) {
	w := counting(t)
	w.result = preset.ErrUnsupported
	w.reading = preset.Progress{Queued: 1, Parked: 1}
	w.stays(ok, WorkTime+time.Minute, nil)
	w.reading.Queued = 2
	w.becomes(ejected, 5*second, 6*second, nil)
}

func TestStall_AnEngineThatCrawlsIsReported(t *testing.T) {
	for stepsPerReading, want := range map[float64]bool{0.5: true, 10: false} {
		w := counting(t)
		w.reading.Running = 4
		w.reading.Queued = 487
		steps := 0.0
		w.stays(ok, 20*second, func() {
			steps += stepsPerReading
			w.reading.Steps = uint64(steps)
		})
		if reason := w.Decision().Reason; strings.Contains(reason, "crawls") != want {
			t.Errorf("with %v steps for each reading, the reason is %q", stepsPerReading, reason)
		}
	}
}

func TestStall_AnIdleCPUReadsNoPromptForLong(t *testing.T) {
	for cpu, want := range map[evidence.CPU]time.Duration{
		evidence.CPUIdle:    30 * second,
		evidence.CPUBusy:    5 * time.Minute,
		evidence.CPUUnknown: 5 * time.Minute,
	} {
		w := counting(t)
		w.seen.CPU = cpu
		w.run(second, w.streams)
		if got := w.Decision().Suspicion.PromptTime; got != want {
			t.Errorf("with the CPU in state %v, a prompt may take %v, want %v", cpu, got, want)
		}
	}
}
