// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/hastate/hastate/instance/evidence"
	"github.com/hastate/hastate/instance/preset"
)

// gated is a scene whose server has a gate. Its fields say what each interval shows.
type gated struct {
	*scene
	look    preset.Look
	reading preset.Progress
	readErr error
	work    evidence.Work
	// canaryResult ends each canary: after Limits.Idle if it is a timeout, else at once.
	canaryResult error
	// canaries counts those that were sent.
	canaries int
}

// newGated returns a server without counters or canaries that has served a request.
func newGated() *gated {
	g := &gated{
		scene:        newScene(),
		look:         preset.Look{Reach: preset.Answered, State: stReady},
		readErr:      preset.ErrUnsupported,
		canaryResult: preset.ErrUnsupported,
		work:         evidence.Work{CPU: evidence.CPUIdle},
	}
	g.pass(quick.Interval, nil)
	g.work.Output++
	g.pass(quick.Interval, nil)
	return g
}

// pass lets time pass. each may be nil, or changes the scene before each interval.
func (g *gated) pass(duration time.Duration, each func()) {
	for range duration / quick.Interval {
		if each != nil {
			each()
		}
		asked, now := g.next()
		g.Work(now, g.work)
		g.Look(now, g.look)
		g.Progress(asked, now, g.reading, g.readErr)

		timesOut := errors.Is(g.canaryResult, context.DeadlineExceeded)
		switch {
		case g.WantsCanary():
			g.CanarySent(now)
			g.canaries++
		case g.canary.running && (!timesOut || g.watched-g.canary.sentAt >= quick.Idle):
			g.CanaryEnded(now, g.canaryResult)
		}
	}
}

// waits makes one request wait for an interval more.
func (g *gated) waits() {
	g.work.Requests = 1
	g.work.Waiting = 1
	g.work.Busy = true
	g.work.LongestWait += quick.Interval
	g.work.Unanswered += quick.Interval
}

// leaves ends that request without a response.
func (g *gated) leaves() { g.work = evidence.Work{Output: g.work.Output, CPU: g.work.CPU} }

func (g *gated) fallsSilent() {
	g.look = preset.Look{Reach: preset.Silent, Reason: "timeout"}
	g.readErr = context.DeadlineExceeded
}

func TestJudge_WorkShowsLife(t *testing.T) {
	t.Run("responses count as probes", func(t *testing.T) {
		g := newGated()
		g.fallsSilent()
		g.pass(10*quick.Prefill, func() { g.work.Responses++ })
		g.want(t, stReady, "")
		g.pass(5*quick.Interval, nil)
		g.want(t, stDown, "no response")
	})

	t.Run("a request excuses silence, also after its client has left", func(t *testing.T) {
		g := newGated()
		g.fallsSilent()
		g.pass(quick.Prefill/2, g.waits)
		g.leaves()
		g.pass(quick.Prefill/2-2*quick.Interval, nil)
		g.want(t, stReady, "")
		g.pass(3*quick.Interval, nil)
		g.want(t, stDown, "no response")
	})

	t.Run("a request that came after the silence does not", func(t *testing.T) {
		g := newGated()
		g.fallsSilent()
		g.pass(2*MinReadings*quick.Interval, nil)
		g.pass(quick.Interval, g.waits)
		g.want(t, stDown, "no response")
	})

	t.Run("nor does one that the next primary would take over", func(t *testing.T) {
		for hasStandby, want := range map[bool]string{true: stDown.String(), false: stReady.String()} {
			g := newGated()
			g.work.Replaceable = evidence.ConditionFunc(func() bool { return hasStandby })
			g.fallsSilent()
			g.pass(quick.Interval, func() { g.work.Movable += quick.Interval })
			for range quick.Prefill / quick.Interval / 2 {
				g.pass(quick.Interval, func() { g.work.Movable += quick.Interval })
				if state := g.Verdict().State; state == stDown && !hasStandby {
					t.Fatal("the only server is down for a moment")
				}
			}
			if got := g.Verdict().State.String(); got != want {
				t.Errorf("with a standby %v: it is %s", hasStandby, got)
			}
		}
	})

	t.Run("a full server may refuse probes", func(t *testing.T) {
		g := newGated()
		g.look = preset.Look{Reach: preset.Answered, State: stFailed, Reason: "503"}
		g.pass(quick.Prefill-2*quick.Interval, g.waits)
		g.want(t, stReady, "")
		g.pass(6*quick.Interval, g.waits)
		g.want(t, stFailed, "requests got no output")
	})
}

func TestJudge_HangWithoutCounters(t *testing.T) {
	for name, c := range map[string]struct {
		cpu    evidence.CPU
		canary error
		// after is when it fails, or 0 for never.
		after time.Duration
	}{
		"no canary":          {evidence.CPUIdle, preset.ErrUnsupported, quick.Prefill},
		"canaries time out":  {evidence.CPUIdle, context.DeadlineExceeded, quick.Prefill},
		"it computes":        {evidence.CPUBusy, context.DeadlineExceeded, workingFactor * quick.Prefill},
		"it may compute":     {evidence.CPUUnknown, preset.ErrUnsupported, workingFactor * quick.Prefill},
		"a canary overtakes": {evidence.CPUIdle, nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGated()
			g.work.CPU = c.cpu
			g.canaryResult = c.canary
			if c.after == 0 {
				g.pass(2*workingFactor*quick.Prefill, g.waits)
				g.want(t, stReady, "")
				return
			}
			g.pass(c.after-quick.Interval, g.waits)
			g.want(t, stReady, "")
			g.pass(5*quick.Interval, g.waits)
			g.want(t, stFailed, "requests got no output")
		})
	}

	t.Run("a request that has outlasted another server", func(t *testing.T) {
		g := newGated()
		g.work.MayTakeLong = true
		g.pass(4*quick.Prefill, g.waits)
		g.want(t, stReady, "")
	})

	t.Run("clients that are too impatient for all servers", func(t *testing.T) {
		g := newGated()
		for range 8 {
			g.work.Replaceable = evidence.ConditionFunc(func() bool { return false })
			g.pass(quick.Prefill/2, g.waits)
			g.want(t, stReady, "")
			g.leaves()
		}
	})

	t.Run("only the time with requests counts", func(t *testing.T) {
		g := newGated()
		g.pass(2*quick.Prefill/3, g.waits)
		g.leaves()
		g.pass(10*quick.Prefill, nil)
		g.want(t, stReady, "")
		g.pass(quick.Prefill/2, g.waits)
		g.want(t, stFailed, "requests got no output")

		// A server that nobody restarts must get another chance.
		g.leaves()
		g.pass(2*quick.Unanswered(), nil)
		g.want(t, stReady, "")
	})
}

// Ollama runs one request at a time, so its canaries wait behind a long prompt.
func TestJudge_ComputingExcusesBlindCanaries(t *testing.T) {
	for cpu, want := range map[evidence.CPU]string{evidence.CPUBusy: stReady.String(), evidence.CPUIdle: stFailed.String()} {
		g := newGated()
		g.limits.Blind = true
		g.canaryResult = context.DeadlineExceeded
		g.work.CPU = cpu
		g.pass(3*quick.Prefill, g.waits)
		if got := g.Verdict().State.String(); got != want {
			t.Errorf("CPU %v: it is %s, want %s", cpu, got, want)
		}
	}
}

func TestJudge_ComputingForAClientThatHasLeft(t *testing.T) {
	abandoned := func(t *testing.T) *gated {
		t.Helper()
		g := newGated()
		g.limits.Blind = true
		g.canaryResult = context.DeadlineExceeded
		g.work.CPU = evidence.CPUBusy
		g.pass(quick.Prefill, g.waits)
		g.leaves()
		g.pass(2*quick.Prefill, nil)
		g.want(t, stReady, "")
		return g
	}

	t.Run("it stops computing", func(t *testing.T) {
		g := abandoned(t)
		g.work.CPU = evidence.CPUIdle
		g.pass(quick.Idle-quick.Interval, nil)
		g.want(t, stReady, "")
		g.pass(2*quick.Idle, nil)
		g.want(t, stFailed, "canaries failed")
	})
	t.Run("it never ends", func(t *testing.T) {
		g := abandoned(t)
		g.pass(workingFactor*quick.Prefill, nil)
		g.want(t, stFailed, "canaries failed")
	})
}

// vLLM shows a request only after its first step, which may be a long one.
func TestJudge_FirstStepGetsThePrefillTimeout(t *testing.T) {
	g := newGated()
	g.readErr = nil
	g.reading = preset.Progress{Steps: 9}
	g.canaryResult = context.DeadlineExceeded
	g.pass(quick.Prefill, g.waits)
	g.want(t, stReady, "")
	g.pass(quick.Prefill, g.waits)
	g.want(t, stFailed, overPrompt)
}

func TestJudge_BadAnswersCallForACanary(t *testing.T) {
	g := newGated()
	g.readErr = nil
	g.canaryResult = nil
	serves := func() { g.reading = preset.Progress{Steps: g.reading.Steps + 1, Running: 3} }
	g.pass(quick.Prefill/2, serves)
	g.canaries = 0

	g.work.BadAnswers = suspiciousRun
	g.pass(quick.Prefill/2, serves)
	if g.canaries != 1 {
		t.Errorf("%d canaries, want 1", g.canaries)
	}
	g.want(t, stReady, "")
}

func TestJudge_EnginesAreJudgedApart(t *testing.T) {
	for name, c := range map[string]struct {
		// shown is how many requests the second engine shows, and waiting how many the gate has.
		shown   uint32
		waiting int
		canary  error
		stuck   bool
		fails   bool
	}{
		"it hangs with requests":     {2, 3, nil, true, true},
		"it hangs in its first step": {0, 2, context.DeadlineExceeded, true, true},
		"a request is elsewhere":     {0, 2, nil, true, false},
		"it is idle":                 {0, 1, nil, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGated()
			g.readErr = nil
			g.canaryResult = c.canary
			firstEngineWorks := func() {
				steps := g.reading.Steps + 1
				g.reading = preset.Progress{Steps: steps, Completed: steps, Running: 1 + c.shown}
				g.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: 1}, "1": {Requests: c.shown}}
				g.work.Output++
				g.work.Waiting = c.waiting
				g.work.LongestWait += quick.Interval
			}

			g.pass(quick.Prefill/2, firstEngineWorks)
			g.want(t, stReady, "")
			if suspicion := g.Verdict().Suspicion; (suspicion.Engine == "1" && suspicion.Stuck > 0) != c.stuck {
				t.Errorf("the suspicion is %+v", suspicion)
			}
			g.pass(quick.Prefill, firstEngineWorks)
			if c.fails {
				g.want(t, stFailed, "engine 1 made no progress")
			} else {
				g.want(t, stReady, "")
			}
		})
	}
}

// Gauges that lag show requests that have ended, so the missing one is hidden most of the time.
func TestJudge_AHungEngineBesideOthersThatAreNeverIdle(t *testing.T) {
	for name, c := range map[string]struct {
		// shown has the requests of each reading, and repeats.
		shown []uint32
		old   int
		stuck bool
	}{
		"an old request is missing":      {[]uint32{3, 3, 2, 2}, 3, true},
		"a new one is not shown yet":     {[]uint32{3, 3, 2, 2}, 2, false},
		"a reading overtakes a response": {[]uint32{3, 3, 3, 2}, 3, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGated()
			g.readErr = nil
			g.work.Waiting = 3
			g.work.Old = c.old
			g.pass(3*stuckIntervals*quick.Interval, func() {
				steps := g.reading.Steps + 1
				shown := c.shown[int(steps)%len(c.shown)]
				g.reading = preset.Progress{Steps: steps, Completed: steps, Running: shown}
				g.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: shown}, "1": {}}
				g.work.Output++
				g.work.LongestWait += quick.Interval
			})
			if suspicion := g.Verdict().Suspicion; (suspicion.Engine == "1") != c.stuck {
				t.Errorf("the suspicion is %+v", suspicion)
			}
		})
	}
}

// An old vLLM sends each canary to the engine with the fewest requests, so only the first may miss.
func TestJudge_ARequestStaysOnAHungEngine(t *testing.T) {
	for name, c := range map[string]struct {
		firstCanary error
		leaves      bool
		fails       bool
	}{
		"it stays":             {context.DeadlineExceeded, false, true},
		"it leaves":            {context.DeadlineExceeded, true, false},
		"all canaries succeed": {nil, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGated()
			g.readErr = nil
			g.limits.Prefill *= 4 // so that the first canary ends early in it, as by default
			prefill := g.limits.Prefill
			g.work.Waiting = 2
			firstEngineWorks := func() {
				steps := g.reading.Steps + 1
				g.reading = preset.Progress{Steps: steps, Completed: steps, Running: 1}
				g.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: 1}, "1": {}}
				g.work.Output++
				g.work.LongestWait += quick.Interval
			}

			g.canaryResult = c.firstCanary
			g.pass(prefill/3, firstEngineWorks)
			g.canaryResult = nil
			g.pass(4*prefill, firstEngineWorks)
			g.want(t, stReady, "") // it may be reading a long prompt

			if c.leaves {
				g.work.Waiting = 1
				g.pass(prefill/4, firstEngineWorks)
				if g.Verdict().Suspicion.Engine != "1" {
					t.Error("the engine is cleared before a canary can reach it")
				}
			}
			g.pass(prefill, firstEngineWorks)
			if c.fails {
				g.want(t, stFailed, "engine 1 made no progress for "+(5*prefill).String())
			} else {
				g.want(t, stReady, "")
			}
			if c.leaves && g.Verdict().Suspicion.Engine != "" {
				t.Error("the engine is never cleared")
			}
		})
	}
}

func TestJudge_NoCanaryReachesAHungEngine(t *testing.T) {
	for name, sameRequest := range map[string]bool{"one request stays": true, "several take long": false} {
		t.Run(name, func(t *testing.T) {
			g := newGated()
			g.readErr = nil
			g.canaryResult = nil
			g.work.Waiting = 1
			onlyCanariesRun := func() {
				steps := g.reading.Steps + 1
				g.reading = preset.Progress{Steps: steps, Completed: steps}
				g.reading.Engines = &evidence.Engines{"0": {Steps: steps}, "1": {}}
				g.work.LongestWait += quick.Interval
				if !sameRequest {
					g.work.LongestWait = min(g.work.LongestWait, quick.Prefill)
				}
			}

			g.pass((workingFactor-1)*quick.Prefill, onlyCanariesRun)
			g.want(t, stReady, "")
			g.pass(2*quick.Prefill, onlyCanariesRun)
			if sameRequest {
				g.want(t, stFailed, "engine 1 made no progress")
			} else {
				g.want(t, stReady, "")
			}
		})
	}
}

func TestJudge_GaugesGetAMomentToCatchUpWithAGrowingLoad(t *testing.T) {
	readingsUntilStuck := func(growth uint32) (readings int) {
		g := newGated()
		g.readErr = nil
		g.canaryResult = nil
		running := uint32(1)
		for ; g.Verdict().Suspicion.Engine == "" && readings < 100; readings++ {
			g.pass(quick.Interval, func() {
				running += growth
				steps := g.reading.Steps + 1
				g.reading = preset.Progress{Steps: steps, Completed: steps, Running: running}
				g.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: running}, "1": {}}
				g.work.Output++
				g.work.Waiting = int(running) + 1
				g.work.LongestWait += quick.Interval
			})
		}
		return readings
	}

	if steady, growing := readingsUntilStuck(0), readingsUntilStuck(1); growing != steady+3 {
		t.Errorf("the engine is stuck after %d readings, and %d with a growing load", steady, growing)
	}
}

func TestJudge_AQueueBesideAnIdleEngine(t *testing.T) {
	for second, want := range map[uint32]bool{0: true, 1: false} {
		g := newGated()
		g.readErr = nil
		g.pass(2*quick.Interval, func() {
			steps := g.reading.Steps + 1
			g.reading = preset.Progress{Steps: steps, Running: 1 + second, Queued: 2}
			g.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: 3}, "1": {Requests: second}}
		})
		if got := g.Verdict().Suspicion.PartlyIdle; got != want {
			t.Errorf("with %d requests at the second engine, PartlyIdle is %v", second, got)
		}
	}
}

func TestJudge_OneEmptyReadingMayHaveOvertakenAResponse(t *testing.T) {
	g := newGated()
	g.readErr = nil
	g.canaryResult = nil
	shows := func(requests uint32) func() {
		return func() {
			steps := g.reading.Steps + 1
			g.reading = preset.Progress{Steps: steps, Completed: steps, Running: requests}
			g.reading.Engines = &evidence.Engines{"0": {Steps: steps, Requests: requests}, "1": {}}
			g.work.Output++
			g.work.Waiting = 1
			g.work.LongestWait += quick.Interval
		}
	}
	g.pass(2*stuckIntervals*quick.Interval, shows(1))

	for reading, want := range []string{"", "1"} {
		g.pass(quick.Interval, shows(0))
		if got := g.Verdict().Suspicion.Engine; got != want {
			t.Errorf("after %d empty readings, engine %q is stuck, want %q", reading+1, got, want)
		}
	}
}

// SGLang's scheduler goes on if its detokenizer hangs.
func TestJudge_LostOutputIsASuspicion(t *testing.T) {
	g := newGated()
	g.readErr = nil
	g.canaryResult = context.DeadlineExceeded
	g.CanarySent(g.at)
	g.CanaryEnded(g.at, nil)
	g.pass(2*quick.Idle, func() {
		g.waits()
		g.work.Waiting = 5
		g.reading = preset.Progress{Steps: g.reading.Steps + 1, Running: 2}
	})
	if g.Verdict().Suspicion.Stuck == 0 {
		t.Error("requests get nothing, and are in no engine")
	}

	g.work.Output++
	g.pass(quick.Interval, nil)
	if stuck := g.Verdict().Suspicion.Stuck; stuck != 0 {
		t.Errorf("output has come, and it is stuck for %v", stuck)
	}
}

func TestJudge_LaterRequestDoesNotExcuseACanary(t *testing.T) {
	for name, cameFirst := range map[string]bool{"before the canary": true, "after its timeout": false} {
		t.Run(name, func(t *testing.T) {
			g := newGated()
			g.readErr = nil
			g.work.CPU = evidence.CPUUnknown
			g.CanarySent(g.at)
			g.CanaryEnded(g.at, nil)

			g.canaryResult = context.DeadlineExceeded
			g.pass(quick.Interval, nil)
			if cameFirst {
				g.work.Unanswered = time.Hour
			}
			g.CanarySent(g.at)
			g.pass(quick.Idle+2*quick.Interval, nil)
			g.pass(quick.Interval, g.waits)

			got := g.Verdict()
			if excused := got.Suspicion.Stuck == 0; excused != cameFirst || got.Evidence.Canaries != 1 {
				t.Errorf("stuck for %v after %d failed canaries", got.Suspicion.Stuck, got.Evidence.Canaries)
			}
		})
	}
}

// This compiles only while Judge is comparable, as it has been since release 0.1.0.
var _ map[Judge]bool

func TestJudge_GaugesThatLagHaveLostNoOutput(t *testing.T) {
	g := newGated()
	g.readErr = nil
	g.canaryResult = context.DeadlineExceeded
	g.CanarySent(g.at)
	g.CanaryEnded(g.at, nil)

	shown := uint32(0)
	g.pass(2*quick.Idle, func() {
		shown++
		g.waits()
		g.work.Waiting = int(shown) + 3
		g.reading = preset.Progress{Steps: g.reading.Steps + 1, Running: shown}
	})
	if stuck := g.Verdict().Suspicion.Stuck; stuck != 0 {
		t.Errorf("each request shows after three readings, and it is stuck for %v", stuck)
	}
}

func TestJudge_OnlyErrorsFailAServerThatRefusesProbes(t *testing.T) {
	for _, lastFailed := range []bool{false, true} {
		g := newGated()
		g.look = preset.Look{Reach: preset.Answered, State: stFailed, Reason: "503"}
		g.work.BadAnswers = suspiciousRun
		g.work.LastFailed = lastFailed
		g.pass(quick.Prefill/2, g.waits)
		if got := g.Verdict(); (got.State == stFailed) != lastFailed {
			t.Errorf("the last answer was an error: %v, and it is %v", lastFailed, got.State)
		}
	}
}
