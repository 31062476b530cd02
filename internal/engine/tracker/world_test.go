// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	ready  = pb.InstanceState_INSTANCE_STATE_READY
	failed = pb.InstanceState_INSTANCE_STATE_FAILED
	down   = pb.InstanceState_INSTANCE_STATE_DOWN

	interval = 500 * time.Millisecond
	// fastToken is a healthy server's time per token.
	fastToken = 20 * time.Millisecond
)

var (
	errHangs  = context.DeadlineExceeded
	errBroken = errors.New("500 Compute error")
)

// world is a tracker with a server behind a gate. Its fields are what each interval shows.
type world struct {
	*Tracker
	t  *testing.T
	at time.Time

	probe   preset.Probe
	reading preset.Progress
	readErr error
	seen    evidence.Work
	// result ends each canary and sample: after Limits.Idle if it is a timeout, else in the next interval.
	result error
	answer evidence.Sample
	// defect ends each replay: after 5 s if it is evidence.Missing, else in the next interval.
	defect string
	// own counts the canaries, samples and replays that were sent.
	own int
}

// newWorld returns a server that has just become READY.
func newWorld(t *testing.T, cfg Config) *world {
	t.Helper()
	cfg.Gated = true
	cfg.Replays = true
	w := &world{Tracker: New(cfg), t: t, at: time.Unix(1000, 0), answer: sampleAt(fastToken)}
	w.probe = preset.Probe{Reach: preset.Answered, State: ready}
	w.hasOthers(true)
	return w
}

// counting returns a server like vLLM, which has been idle for a minute.
func counting(t *testing.T) *world {
	t.Helper()
	w := newWorld(t, Config{Limits: Defaults})
	w.run(time.Minute, nil)
	return w
}

// opaque returns a server without counters or canaries, which has served a request.
func opaque(t *testing.T) *world {
	t.Helper()
	limits := Defaults
	limits.CanaryEvery = -1
	w := newWorld(t, Config{Limits: limits})
	w.readErr = preset.ErrUnsupported
	w.run(2*time.Second, func() { w.seen.Output++ })
	return w
}

// chatting returns a server like Ollama, which has just ended a turn of a conversation.
func chatting(t *testing.T) *world {
	t.Helper()
	limits := Defaults
	limits.Blind = true
	w := newWorld(t, Config{Limits: limits, SmallCache: true})
	w.readErr = preset.ErrUnsupported
	w.run(time.Minute, nil)
	w.answers()
	return w
}

func sampleAt(tokenTime time.Duration) evidence.Sample {
	answer := evidence.Answer{Text: "one two three", Tokens: evidence.SampleTokens}
	return evidence.Sample{Answer: answer, Took: evidence.SampleTokens * tokenTime}
}

func (w *world) hasOthers(has bool) {
	w.seen.Replaceable = evidence.ConditionFunc(func() bool { return has })
}

// run lets time pass. each may be nil, or changes the world before each interval.
func (w *world) run(duration time.Duration, each func()) {
	for range duration / interval {
		if each != nil {
			each()
		}
		w.at = w.at.Add(interval)
		w.Work(w.at, w.seen)
		w.Probe(w.at, w.probe)
		w.Counters(w.at, w.reading, w.readErr)
		w.endOwnRequests()
		w.sendOwnRequests()
	}
}

func (w *world) endOwnRequests() {
	hangs := errors.Is(w.result, errHangs)
	if w.canary.running && (!hangs || w.now-w.canary.sentAt >= w.cfg.Idle) {
		w.CanaryEnded(w.at, w.result)
	}
	if w.samples.running && !hangs {
		w.SampleEnded(w.at, w.answer, w.result)
	}
	if w.defect != evidence.Missing || !w.within(w.replays.sentAt, ejectAfter) {
		w.ReplayEnded(w.at, w.defect)
	}
}

func (w *world) sendOwnRequests() {
	if w.WantsCanary() {
		w.CanarySent(w.at)
		w.own++
	}
	if w.WantsSample() {
		w.SampleSent(w.at)
		w.own++
	}
	if w.RequestToReplay(w.at) != nil {
		w.own++
	}
}

// streams is an interval in which a stream gets tokens.
func (w *world) streams() {
	w.leaves()
	w.seen.Requests = 1
	w.seen.Busy = true
	w.seen.Output++
	w.reading.Steps++
	w.reading.Running = 1
}

// pauses is an interval in which that stream gets none.
func (w *world) pauses() {
	w.seen.LongestWait += interval
	w.seen.StreamPause += interval
}

// isHeldBack is pauses for a stream with tools.
func (w *world) isHeldBack() {
	w.seen.LongestWait += interval
	w.seen.ToolPause += interval
}

// waits is an interval in which one request, which is not streamed, has no response yet.
func (w *world) waits() {
	w.seen.Requests = 1
	w.seen.Busy = true
	w.seen.LongestWait += interval
	w.seen.Unanswered += interval
}

// leaves ends all requests.
func (w *world) leaves() {
	old := w.seen
	w.seen = evidence.Work{
		Output: old.Output, Responses: old.Responses, GoodAnswers: old.GoodAnswers, Jobs: old.Jobs,
		CPU: old.CPU, Replaceable: old.Replaceable, TokenTime: old.TokenTime, Refusals: old.Refusals,
	}
	w.reading.Running = 0
}

// answers gives a client a good text.
func (w *world) answers() {
	w.run(time.Second, w.streams)
	w.leaves()
	w.seen.GoodAnswers++
	w.run(interval, nil)
}

func (w *world) fallsSilent() {
	w.probe = preset.Probe{Reach: preset.Silent, Reason: "timeout"}
	w.readErr = context.DeadlineExceeded
	w.result = errHangs
}

// outcome is a decision in the manual's words.
type outcome string

const (
	ok        outcome = "ok"
	ejected   outcome = "ejected"
	restarted outcome = "restart"
	isDown    outcome = "down"
)

func (w *world) outcome() outcome {
	switch decision := w.Decision(); {
	case decision.State == failed:
		return restarted
	case decision.State == down:
		return isDown
	case decision.Code.Ejects():
		return ejected
	}
	return ok
}

// stays checks that the outcome holds throughout a time.
func (w *world) stays(want outcome, duration time.Duration, each func()) {
	w.t.Helper()
	for passed := interval; passed <= duration; passed += interval {
		w.run(interval, each)
		if w.outcome() != want {
			w.t.Fatalf("after %v it is %s (%s), want %s", passed, w.outcome(), w.Decision().Reason, want)
		}
	}
}

// becomes checks that the outcome is first reached between two times from now.
func (w *world) becomes(want outcome, earliest, latest time.Duration, each func()) {
	w.t.Helper()
	for passed := interval; passed <= latest; passed += interval {
		w.run(interval, each)
		if w.outcome() != want {
			continue
		}
		if passed < earliest {
			w.t.Fatalf("it is %s (%s) after %v, want at least %v", want, w.Decision().Reason, passed, earliest)
		}
		return
	}
	w.t.Fatalf("after %v it is %s (%s), want %s", latest, w.outcome(), w.Decision().Reason, want)
}

func (w *world) wantCause(code condition.Code, reason string) {
	w.t.Helper()
	if got := w.Decision(); got.Code != code || !strings.Contains(got.Reason, reason) {
		w.t.Fatalf("the cause is %q (%s), want %q with %q", got.Code, got.Reason, code, reason)
	}
}
