// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/instance/preset"
)

// stallState tracks an engine that has requests and makes no step. Times are those of
// Judge.watched.
type stallState struct {
	// since is when the engine last made progress or had nothing to do.
	since time.Duration
	// length is how long after that it has certainly made no step.
	length time.Duration
	// mayBePrompt is set if the engine may be doing nothing but reading prompts.
	mayBePrompt bool
	// confirming is set once a canary was sent to confirm the current stall.
	confirming bool
	// requests is how many requests the engine had then.
	requests uint32
	// bypassedAt is when a canary last passed beside stalled requests, or 0 if none has.
	bypassedAt time.Duration
}

// endStall restarts the stall clock.
func (j *Judge) endStall() {
	j.stall.since = j.watched
	j.stall.length = 0
	j.stall.confirming = false
}

// expectsSteps reports whether the engine has requests on which it should make progress.
func (j *Judge) expectsSteps() bool {
	return j.counters.hasReading && requests(j.counters.latest) > 0 && servesRequests(j.state)
}

// stallLimit returns how long the engine may go without a step.
func (j *Judge) stallLimit() time.Duration {
	if j.stall.mayBePrompt {
		return j.limits.Prefill
	}
	return j.limits.Decode
}

// confirmTime returns how long a canary must go unanswered to confirm a stall.
func (j *Judge) confirmTime() time.Duration { return min(j.limits.Idle, j.stallLimit()/2) }

// confirmFrom returns when the canary that confirms the current stall is due. It runs during the
// last part of the stall limit, so it does not delay a failover.
func (j *Judge) confirmFrom() time.Duration { return j.stall.since + j.stallLimit() - j.confirmTime() }

// suspectsStall reports whether a stall has lasted long enough to confirm it with a canary. It does
// not wait for the next reading, because a stalled engine may be slow to show its counters.
func (j *Judge) suspectsStall() bool { return j.expectsSteps() && j.watched >= j.confirmFrom() }

// stallConfirmed reports whether a canary has failed, or gone unanswered, late in the current
// stall.
func (j *Judge) stallConfirmed() bool {
	missed := j.canary.missedAt >= j.confirmFrom()
	unanswered := j.canary.running && j.watched-j.canary.sentAt >= j.confirmTime()
	return missed || unanswered
}

// onlyCanaryAdded reports whether the canary that confirms a stall explains a change in the request
// counts. If that canary were taken for a client's new prompt, it would extend the stall limit.
func (j *Judge) onlyCanaryAdded(reading preset.Progress) bool {
	inEngine := requests(reading)
	return j.stall.confirming && inEngine >= j.stall.requests && inEngine <= j.stall.requests+1
}

// checkStall measures the stall with the latest reading, which began at askedAt. It fails an engine
// that has made no step for too long, unless that still responds to a canary.
func (j *Judge) checkStall(askedAt time.Duration, reading preset.Progress) {
	if !j.expectsSteps() {
		j.noteNoWork()
		return
	}
	j.stall.length = max(askedAt-j.stall.since, 0)
	if j.stall.length < j.stallLimit() {
		return
	}

	// If canaries can run, one has to confirm the stall. Otherwise it is enough that some request
	// waits for the engine. A parked one waits for something else, such as its client.
	confirmed := requests(reading) > reading.Parked
	if j.canariesCanRun() {
		confirmed = j.stallConfirmed()
	}
	if !confirmed || (reading.Hidden && j.mayBeWorking(j.stall.length)) {
		return
	}

	j.noteSlow()
	cause := CauseDecode
	promptNote := ""
	if j.stall.mayBePrompt {
		cause = CausePrefill
		promptNote = ", " + overPrompt
	}
	reason := fmt.Sprintf(
		"the engine made no progress for %v%s, with %d requests running and %d queued; step counter stuck at %d",
		j.stallLimit(), promptNote, reading.Running, reading.Queued, reading.Steps)
	j.fail(cause, reason)
}

// noteNoWork records a reading of an engine that is not expected to make steps.
func (j *Judge) noteNoWork() {
	j.endStall()
	j.stall.mayBePrompt = true // its next request begins with a prompt
	j.stall.bypassedAt = 0

	// Without canaries, nothing could show that a failed engine works again.
	if !j.sendsCanaries() && j.failure.cause != CauseSaid {
		j.failure = failure{}
	}
}

// trackQueue notes whether the queue has moved between two readings.
func (j *Judge) trackQueue(previous, reading preset.Progress) {
	// Without a turnover counter, a shorter queue may be the only sign that a request has left.
	requestLeft := reading.Turnover == 0 && reading.Queued < previous.Queued
	if reading.Queued == 0 || requestLeft {
		j.counters.queueMovedAt = j.watched
	}
}

// completionOverdue reports whether the server counts completed requests, and none has completed
// for Limits.Prefill.
func (j *Judge) completionOverdue() bool {
	return j.counters.latest.Completed > 0 && j.watched-j.succeededAt >= j.limits.Prefill
}

// backlogWarning describes requests that do not finish in an engine that has not failed. It returns
// "" if there are none.
func (j *Judge) backlogWarning() string {
	if !j.hasRecentReading() {
		return ""
	}
	queueIsStuck := j.watched-j.counters.queueMovedAt >= j.limits.Prefill
	recentlyBypassed := j.stall.bypassedAt > 0 && j.watched-j.stall.bypassedAt <= j.limits.Prefill
	switch {
	case j.completionOverdue() && queueIsStuck:
		return fmt.Sprintf("requests are queued, and none has completed for %v", j.limits.Prefill)
	case j.completionOverdue() && j.canary.timedOut:
		return fmt.Sprintf("canaries time out, and no request has completed for %v", j.limits.Prefill)
	case recentlyBypassed && j.expectsSteps():
		return "some requests make no progress, but the engine answers canaries"
	}
	return ""
}
