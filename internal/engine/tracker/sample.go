// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// firstSamples is how many a new process gives. The first may include its warm-up.
	firstSamples = 2
	// slowFactor is how many times its former time per token a slow server takes.
	slowFactor = 8
	// minSlowToken is the time per token below which no server is slow: that may be noise.
	minSlowToken = 50 * time.Millisecond
	// A server is far slower than its peers at these multiples of their time per token. Whole responses
	// vary more than the events of a stream.
	slowStreams, slowResponses = 3, 5
)

// samples is what is known about samples, which are canaries of several tokens. What clients get is
// only a suspicion, because they may have asked for it or caused it. A sample confirms or clears that.
type samples struct {
	running bool
	sentAt  time.Duration
	// sentIdle is set if the server had no work of clients then.
	sentIdle bool
	endedAt  time.Duration
	// count is how many the process was asked for.
	count int
	// testedRun is set if one was sent during the current run of bad answers.
	testedRun bool
	// unfit is set if they say nothing about this model.
	unfit bool

	// wasFast is set once a sample or the clients' answers have had the server's former speed.
	wasFast bool
	// lastWasSlow is set if the latest sample had the server to itself, and was slow.
	lastWasSlow bool
	// slowAnswerAt is when the clients' answers were last seen to become slow.
	slowAnswerAt time.Duration
}

// WantsSample reports whether a sample is to be taken now.
func (t *Tracker) WantsSample() bool {
	samples := &t.samples
	if t.cfg.CanaryEvery <= 0 || samples.unfit || samples.running || t.state != pb.InstanceState_INSTANCE_STATE_READY {
		return false
	}

	// Other requests slow a sample down, so only an idle server can be measured.
	idle := !t.hasClientWork()
	interval := min(t.cfg.CanaryEvery, t.cfg.Idle)
	due := !t.within(samples.endedAt, interval)
	rested := !t.within(samples.endedAt, 3*interval)

	switch {
	case t.swap.active:
		return t.swapWantsSample(due, rested)
	case t.fault.code == condition.WrongAnswers:
		return due || (t.fault.count < t.cfg.Canaries && !t.within(samples.endedAt, t.errorPause()))
	case t.fault.code == condition.Slow:
		return due && idle
	case t.fault.code == condition.Errors:
		return false
	case t.clientsComplain(samples.sentAt):
		// Clients may cause bad answers all day, so a server that was just cleared gets a rest.
		return rested || !samples.testedRun
	case samples.lastWasSlow:
		return idle
	case samples.slowAnswerAt > samples.sentAt:
		return rested && idle
	}
	return samples.count < firstSamples && due && idle && !t.protectsCache()
}

// SampleSent records that a sample is in flight.
func (t *Tracker) SampleSent(now time.Time) {
	t.Pass(now)
	t.swap.sampled = t.ModelToSample()
	t.samples.sentIdle = !t.hasClientWork()
	t.samples.testedRun = t.work.BadAnswers >= suspiciousRun
	t.samples.running = true
	t.samples.sentAt = t.now
}

// SampleEnded records a sample, or the error that prevented it. Such an error proves nothing here:
// canaries deal with timeouts.
func (t *Tracker) SampleEnded(now time.Time, sample evidence.Sample, err error) {
	t.Pass(now)
	samples := &t.samples
	if !samples.running {
		return // it was for a process that has exited
	}
	wasSlow := samples.lastWasSlow
	samples.running = false
	samples.lastWasSlow = false
	samples.endedAt = t.now
	samples.count++

	switch {
	case t.swap.active:
		t.noteSwapSample(sample, err)
	case errors.Is(err, evidence.ErrNoSample):
		t.giveUpSamples()
	case err != nil:
	case sample.Defect() != "":
		t.noteBadSample(sample.Defect())
	default:
		t.baseline.CanaryPassed = true
		t.noteSuccess()
		t.noteSpeed(sample, wasSlow)
	}
	t.evaluate()
}

// giveUpSamples records that samples say nothing about the model.
func (t *Tracker) giveUpSamples() {
	t.samples.unfit = true
	if t.fault.code != condition.Errors {
		t.fault = fault{}
	}
}

// noteBadSample records a fault if clients get bad answers too.
func (t *Tracker) noteBadSample(defect string) {
	neverPassed := t.baseline.TokenTime == 0
	switch {
	case neverPassed && t.clients.textAt > t.clients.badAnswerAt:
		t.giveUpSamples() // the model serves its clients, and cannot deal with our prompt
	case t.fault.code == condition.WrongAnswers || t.clientsComplain(0):
		t.fault.note(t.now, condition.WrongAnswers, "a canary confirmed that its answers are "+defect)
	}
}

// noteSpeed evaluates a good sample. One slow sample may have compiled a kernel, so it takes two.
func (t *Tracker) noteSpeed(sample evidence.Sample, previousWasSlow bool) {
	tokenTime := time.Duration(0)
	if sample.Tokens >= evidence.SampleTokens/2 { // a short answer says too little about the speed
		tokenTime = sample.Took / time.Duration(sample.Tokens)
	}
	if t.fault.code == condition.WrongAnswers || !t.isSlow(tokenTime) {
		t.fault = fault{}
	}

	alone := t.samples.sentIdle && max(t.clients.requestAt, t.clients.outputAt) <= t.samples.sentAt
	switch {
	case !t.isSlow(tokenTime):
		t.samples.wasFast = true
		if tokenTime > 0 && (t.baseline.TokenTime == 0 || tokenTime < t.baseline.TokenTime) {
			t.baseline.TokenTime = tokenTime
		}
	case alone:
		t.samples.lastWasSlow = true
		if previousWasSlow || t.fault.code == condition.Slow {
			t.fault.note(t.now, condition.Slow, t.slowReason())
		}
	}
}

// checkPace compares the speed of the clients' answers with the baseline. A process that has never
// been fast may never be idle for a sample either, so that is enough to eject it, but not to restart it.
func (t *Tracker) checkPace(previous time.Duration) {
	tokenTime := t.work.TokenTime
	if tokenTime == 0 || tokenTime == previous || t.baseline.TokenTime == 0 || !t.Served() {
		return
	}

	switch {
	case !t.isSlow(tokenTime):
		t.samples.wasFast = true
		if t.fault.code == condition.Slow {
			t.fault = fault{}
		}
	case !t.samples.wasFast && t.fault.code == condition.None:
		t.fault = fault{code: condition.Slow, reason: t.slowReason()}
	default:
		t.samples.slowAnswerAt = t.now
	}
}

func (t *Tracker) isSlow(tokenTime time.Duration) bool {
	return t.baseline.TokenTime > 0 && tokenTime >= max(slowFactor*t.baseline.TokenTime, minSlowToken)
}

func (t *Tracker) slowReason() string {
	return fmt.Sprintf("it takes over %d times as long per token as before, which was %v",
		slowFactor, t.baseline.TokenTime.Round(time.Millisecond/10))
}

// slowdown returns how many times slower than its peers the server is, or 0 if it is not far slower.
// It goes by the most exact measure that they share.
func (t *Tracker) slowdown() float64 {
	switch measured := t.work.Slowdown; {
	case t.swap.active: // its peers may be running smaller models
		return 0
	case measured.Streams >= slowStreams:
		return measured.Streams
	case measured.Streams == 0 && measured.Responses >= slowResponses:
		return measured.Responses
	}
	return 0
}
