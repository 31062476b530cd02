// SPDX-License-Identifier: Apache-2.0

// Package quality decides whether a model server that responds gives wrong answers: empty ones, one
// repeated token, errors, or at a fraction of its former speed. It is pure: time enters as an
// argument.
//
// What clients get is only a suspicion, because they may have asked for it. A sample confirms or
// clears that. It is a canary of a few tokens, with a prompt of our own.
//
//  1. A new process gives up to two samples while it is idle. The faster one is its speed.
//  2. A suspicion leads to another sample. If that is bad, the server is wrong, and gates avoid it.
//  3. A wrong server keeps giving samples. After several bad ones it needs a restart. A good one
//     ends all of that.
//  4. It is still wrong after the restart, until it has given a good sample. It needs no second
//     restart, because the first has not helped.
package quality

import (
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate/instance/evidence"
	"github.com/hastate/hastate/internal/health/usable"
)

const (
	// SampleTokens is the length of a sample.
	SampleTokens = 8
	// suspiciousRun is how many bad answers in a row are a suspicion.
	suspiciousRun = 3
	// slowFactor is how many times its former time per token a slow server takes.
	slowFactor = 8
	// minSlowToken is the time per token below which no server is slow: that may be noise.
	minSlowToken = 50 * time.Millisecond
	// firstSamples is how many a new process gives. The first may include its warm-up.
	firstSamples = 2
)

// ErrNoSample means that a server cannot give samples, for example because it generates no text.
var ErrNoSample = errors.New("the model gives no sample")

// Sample is the result of a canary of SampleTokens.
type Sample struct {
	Answer
	// Failed is set if the server has responded with an error of its own in place of an answer.
	Failed bool
	Took   time.Duration
	// Alone is set if the server had no other request meanwhile.
	Alone bool
}

// Defect returns what is wrong with the sample's content, or "".
func (s Sample) Defect() string {
	if s.Failed {
		return Errors
	}
	return s.Answer.Defect()
}

// Judge collects the observations of one server. It is not safe for concurrent use.
type Judge struct {
	// Interval is the time between two samples of a wrong server. A server that was cleared gets
	// three times as long.
	Interval time.Duration
	// Failures is after how many bad samples in a row a server needs a restart.
	Failures int

	// model identifies what the server has loaded.
	model string
	// work is the latest observation.
	work evidence.Work
	// checked is the observation at the time of the latest sample.
	checked evidence.Work
	// sampledAt is when the latest sample ended, or zero.
	sampledAt time.Time
	// samples counts those that the process was asked for.
	samples int
	// passed is set once one of them was good.
	passed bool
	// hasFailed is set once one had a defect.
	hasFailed bool
	// unfit is set if samples say nothing about this server.
	unfit bool
	// fastest is the least time per token of a good sample, or 0.
	fastest time.Duration
	// clearedTokenTime is the clients' time per token when a sample last found the server fast.
	clearedTokenTime time.Duration
	// loadedTokenTime is the time per token of the latest sample, if that was slow but has not
	// proven anything. Otherwise it is 0.
	loadedTokenTime time.Duration

	// wrong is what the latest bad sample has shown, or "" if a good one has followed.
	wrong string
	// badSamples counts the bad samples since the last good one.
	badSamples int
	// restarted is set if the server has been wrong since before its process started.
	restarted bool
}

// NewProcess forgets what was observed of a process that has exited, unless that was wrong.
func (j *Judge) NewProcess() {
	next := Judge{Interval: j.Interval, Failures: j.Failures, model: j.model, work: j.work, checked: j.work}
	if j.wrong != "" {
		next.wrong = j.wrong
		next.passed = j.passed
		next.fastest = j.fastest
		next.restarted = true
	}
	*j = next
}

// Observe records what a gate sees. model identifies what the server has loaded.
func (j *Judge) Observe(work evidence.Work, model string) {
	if model != j.model {
		*j = Judge{Interval: j.Interval, Failures: j.Failures, model: model, checked: work}
	}
	j.work = work

	// A model that serves its clients, but has never passed, cannot deal with our prompt.
	servesClients := work.GoodAnswers > j.checked.GoodAnswers
	if j.hasFailed && servesClients && !j.passed {
		j.unfit = true
		j.wrong = ""
	}
}

// WantsSample reports whether a sample is to be taken now. idle is set if the server has no work.
func (j *Judge) WantsSample(now time.Time, idle bool) bool {
	sinceLast := now.Sub(j.sampledAt)
	rested := sinceLast >= 3*j.Interval
	newBadAnswers := j.work.BadAnswers != j.checked.BadAnswers || j.work.GoodAnswers != j.checked.GoodAnswers

	switch {
	case j.unfit:
		return false
	case j.wrong != "":
		return sinceLast >= j.Interval
	case j.suspectsAnswers() && newBadAnswers:
		// Only a suspicion that was just cleared has to wait.
		return rested || j.checked.BadAnswers < suspiciousRun
	case j.loadedTokenTime > 0:
		return idle || rested
	case j.work.Abandoned != j.checked.Abandoned && j.fastest > 0 && !j.work.Avoided:
		// If no client waits for its answer, only a sample shows the speed.
		return rested
	case j.samples < firstSamples && !j.clientsConfirmSpeed():
		return idle && sinceLast >= j.Interval
	default:
		// Other requests slow a sample down, so only an idle server can be measured.
		return j.Slowed() && idle && rested
	}
}

// clientsConfirmSpeed reports whether the first sample had little warm-up in it. A second one would then
// only delay a request.
func (j *Judge) clientsConfirmSpeed() bool { return j.fastest > 0 && j.fastest <= 2*j.work.TokenTime }

func (j *Judge) suspectsAnswers() bool { return j.work.BadAnswers >= suspiciousRun }

// Sampled records a sample, or the error that prevented it. Such an error proves nothing here:
// ordinary canaries deal with timeouts.
func (j *Judge) Sampled(now time.Time, sample Sample, err error) {
	wasSlowed := j.Slowed()
	clientsLeft := j.work.Abandoned != j.checked.Abandoned || j.loadedTokenTime > 0
	j.loadedTokenTime = 0
	j.sampledAt = now
	j.samples++
	j.checked = j.work
	if errors.Is(err, ErrNoSample) {
		j.unfit = true
		j.wrong = ""
	}
	if err != nil {
		return
	}

	if defect := sample.Defect(); defect != "" {
		j.hasFailed = true
		// One bad answer is no reason for a sample, but this one was taken anyway. An error may only
		// mean that a client has the server's one slot.
		clientAgrees := j.passed && !sample.Failed && j.work.BadAnswers > 0
		if j.wrong != "" || j.suspectsAnswers() || clientAgrees {
			j.fail("a canary confirmed that its answers are " + defect)
		}
		return
	}

	// A short answer says too little about the speed.
	tokenTime := time.Duration(0)
	if sample.Tokens >= SampleTokens/2 {
		tokenTime = sample.Took / time.Duration(sample.Tokens)
	}
	switch {
	case !j.isSlow(tokenTime):
		j.pass(tokenTime)
	case sample.Alone && (j.wrong != "" || wasSlowed): // it may be busy for a client that has left
		j.fail(fmt.Sprintf("a canary confirmed that it takes over %d times as long per token as before, which was %v",
			slowFactor, j.fastest.Round(time.Millisecond/10)))
	case clientsLeft:
		j.loadedTokenTime = tokenTime
	}
}

func (j *Judge) isSlow(tokenTime time.Duration) bool {
	return j.fastest > 0 && tokenTime >= max(slowFactor*j.fastest, minSlowToken)
}

func (j *Judge) pass(tokenTime time.Duration) {
	j.passed = true
	j.wrong = ""
	j.badSamples = 0
	j.restarted = false
	j.clearedTokenTime = j.work.TokenTime
	if tokenTime > 0 && (j.fastest == 0 || tokenTime < j.fastest) {
		j.fastest = tokenTime
	}
}

func (j *Judge) fail(why string) {
	j.wrong = why
	j.badSamples++
}

// Slowed reports whether the clients' answers have become slow, and no sample has cleared that.
func (j *Judge) Slowed() bool {
	slowAnswers := j.isSlow(j.work.TokenTime) && j.work.TokenTime != j.clearedTokenTime
	return slowAnswers || j.loadedTokenTime > 0
}

// LoadedTokenTime returns evidence.Suspicion.TokenTime.
func (j *Judge) LoadedTokenTime() time.Duration { return j.loadedTokenTime }

// Wrong returns the evidence that the server's answers are wrong, or "". It never quotes an answer.
func (j *Judge) Wrong() string {
	if j.wrong != "" && j.restarted && j.badSamples > 0 {
		return j.wrong + usable.Uncured
	}
	return j.wrong
}

// NeedsRestart reports whether the server is certainly wrong, and a restart may help.
func (j *Judge) NeedsRestart() bool {
	return j.wrong != "" && j.badSamples >= j.Failures && !j.restarted
}
