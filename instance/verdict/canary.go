// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/instance/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// retryUnsupported is the number of canary intervals after which a server that could run no canary
// is tried again. It may have another model by then.
const retryUnsupported = 30

// canaryState is what is known about canaries. Times are those of Judge.watched.
type canaryState struct {
	// unsupported is why the server can run no canary, or "" if it can.
	unsupported string
	// keyError is why the server rejected the latest canary's API key, or "" if it did not.
	keyError string
	// due is when the next canary may be sent.
	due time.Duration

	// running is set while a canary is in flight.
	running bool
	// sentAt is when the latest canary was sent.
	sentAt time.Duration
	// engine is the stuck engine that it was for, or "".
	engine string
	// sentBesideWork is set if the engine was not known to be idle then.
	sentBesideWork bool
	// sawOtherWork is set if the engine has had other work since, so that a timeout proves nothing.
	sawOtherWork bool
	// sawStep is set once a step was seen after the canary was sent.
	sawStep bool
	// endedAt is when the latest canary ended.
	endedAt time.Duration
	// missedAt is when a canary last ended without success, unless it was canceled.
	missedAt time.Duration
	// pendingTimeout is the latest canary's error if it timed out, until the next reading of the
	// counters shows whether that is a failure.
	pendingTimeout error
	// abandoned counts the canaries that were given up, and that the engine may still show as work.
	abandoned uint32

	// passes counts the canaries that have passed.
	passes uint64
	// retest is set if a canary of someone else got an error, and nothing has succeeded since.
	retest bool
	// gotError is set if a canary got an error response, and nothing has succeeded since.
	gotError bool
	// timedOut is set if a canary sent to an idle engine timed out, and nothing has succeeded
	// since.
	timedOut bool
	// failures counts the consecutive canaries that have failed.
	failures int
	// failingSince is when the first of them was sent.
	failingSince time.Duration
	// firstError is the error of the first of them.
	firstError string
	// hiddenWork is set if the engine may have had work meanwhile that its counters do not show.
	hiddenWork bool
}

// outstanding reports whether a canary is in flight, or its timeout has yet to be evaluated.
func (c *canaryState) outstanding() bool { return c.running || c.pendingTimeout != nil }

// sendsCanaries reports whether canaries are enabled, and the server can run them.
func (j *Judge) sendsCanaries() bool { return j.canary.unsupported == "" && j.limits.CanaryEvery > 0 }

// canariesCanRun reports whether a canary could confirm a suspicion.
func (j *Judge) canariesCanRun() bool { return j.sendsCanaries() && j.canary.keyError == "" }

// firstCanaryAt returns when the first of the canaries that have not passed was sent.
func (j *Judge) firstCanaryAt() time.Duration {
	if j.canary.failures > 0 {
		return j.canary.failingSince
	}
	return j.canary.sentAt
}

// blind reports whether canaries are sent although the server does not show its work.
func (j *Judge) blind() bool { return j.limits.Blind && j.counters.unsupported }

// idle reports whether the engine shows no work but abandoned canaries.
func (j *Judge) idle() bool {
	return j.hasRecentReading() && requests(j.counters.latest) <= j.canary.abandoned
}

// scheduleRetry sets when the next canary is due after one that did not pass. Canaries begin at
// least Limits.Idle apart.
func (j *Judge) scheduleRetry() { j.canary.due = max(j.watched, j.canary.sentAt+j.limits.Idle) }

// WantsCanary reports whether a canary is to be sent now. An idle engine gets one when no request
// has succeeded for a while. A busy engine gets one only if it is under suspicion: it has stalled,
// completes nothing, gives clients bad answers, or has responded to a canary with an error.
func (j *Judge) WantsCanary() bool {
	if j.limits.CanaryEvery <= 0 || j.canary.outstanding() || !servesRequests(j.state) {
		return false
	}

	// A server that could run no canary is tried again only rarely.
	sinceLast := j.watched - j.canary.endedAt
	if j.canary.unsupported != "" && sinceLast < retryUnsupported*j.limits.CanaryEvery {
		return false
	}

	// An engine that was judged FAILED keeps getting canaries, to notice its recovery. Its j.state
	// is still what the server reports.
	recheckDue := j.failure.cause != CauseNone && sinceLast >= j.limits.Idle

	// A stall is confirmed with a canary, even while the server drains.
	stalled := j.counters.readError == "" && j.suspectsStall()
	if stalled && (!j.stallConfirmed() || recheckDue) {
		return true
	}
	if j.state != pb.InstanceState_INSTANCE_STATE_READY {
		return false
	}
	if j.hasOtherSuspicion(sinceLast) || (recheckDue && j.counters.unsupported) {
		return true
	}

	// Canaries follow the schedule if the engine is idle, does not show its work, or has responded
	// to one with an error.
	if j.idle() || j.blind() || j.canary.gotError || j.canary.retest {
		return j.watched >= j.canary.due || recheckDue
	}

	// An engine that makes steps but completes nothing gets one canary per Limits.Prefill.
	makesSteps := j.hasRecentReading() && j.stall.length < j.limits.Idle
	return makesSteps && j.completionOverdue() && sinceLast >= j.limits.Prefill
}

// hasOtherSuspicion reports whether a canary is due for a suspicion that the sum of the counters
// does not show. sinceLast is the time since the last canary.
func (j *Judge) hasOtherSuspicion(sinceLast time.Duration) bool {
	engine, _ := j.stuckEngine()
	if engine != "" && engine != j.canary.engine {
		return true // each engine gets its first one at once, because gates avoid the server meanwhile
	}
	stalledUncounted := j.gate.work.Avoided && j.counters.unsupported
	if engine != "" || j.gate.lost || stalledUncounted {
		return sinceLast >= j.limits.Idle
	}
	if j.suspectsUnserved() && !j.unservedConfirmed() {
		return true
	}
	// Clients may cause bad answers all day, so those get few canaries.
	return j.gate.badAnswersAt > j.canary.sentAt && sinceLast >= j.limits.Idle
}

// CanarySent records that a canary is in flight.
func (j *Judge) CanarySent(now time.Time) {
	j.Pass(now)
	j.canary.running = true
	j.canary.sentAt = j.watched
	j.canary.engine, _ = j.stuckEngine()
	j.canary.sentBesideWork = !j.idle() && !j.blind()
	j.canary.sawOtherWork = false
	j.canary.sawStep = false

	// For the first canary of a stall, note the engine's requests, so that onlyCanaryAdded can tell
	// the canary from a client's new request.
	if j.suspectsStall() && !j.stall.confirming {
		j.stall.confirming = true
		j.stall.requests = requests(j.counters.latest)
	}
}

// CanaryEnded records how the canary ended. An error that matches context.DeadlineExceeded means
// that it was given up after Limits.Idle, and preset.ErrUnsupported that the server can run none.
// context.Canceled, preset.ErrBusy and preset.ErrKey prove nothing. Any other error counts as a
// failure, whatever the counters show.
func (j *Judge) CanaryEnded(now time.Time, err error) {
	j.Pass(now)
	if !j.canary.running {
		return // it was for a process that has exited
	}
	j.canary.running = false
	j.canary.endedAt = j.watched
	j.canary.keyError = ""
	if err != nil && !errors.Is(err, context.Canceled) {
		j.canary.missedAt = j.watched
	}

	switch {
	case err == nil:
		j.canaryPassed()
	case errors.Is(err, preset.ErrUnsupported):
		j.CanaryUnsupported(err)
	case errors.Is(err, preset.ErrKey):
		j.canary.keyError = err.Error()
		j.scheduleRetry()
	case errors.Is(err, context.Canceled), errors.Is(err, preset.ErrBusy):
		j.scheduleRetry()
	case errors.Is(err, context.DeadlineExceeded):
		j.canaryTimedOut(err)
	default:
		j.canary.unsupported = "" // the server has tried to run it
		j.canary.gotError = true
		j.canaryFailed(j.watched, err)
	}
}

// canaryPassed records a successful canary. It ends any failure but one that the server reports
// itself.
func (j *Judge) canaryPassed() {
	if j.failure.cause != CauseSaid {
		j.failure = failure{}
	}

	// The engine works, but the canary has overtaken stalled requests. That becomes a warning.
	if j.stall.confirming && j.canary.sentBesideWork {
		j.stall.bypassedAt = j.watched
	}
	j.canary.unsupported = ""
	j.canary.passes++
	j.gate.lost = false
	j.warm = true
	j.noteSuccess()
}

// canaryTimedOut records a timeout, which is a failure only if the engine had no other work.
func (j *Judge) canaryTimedOut(err error) {
	mayHaveQueued := j.canary.sentBesideWork || (j.blind() && j.canary.sawOtherWork)
	switch {
	case mayHaveQueued:
		j.scheduleRetry()
	case j.blind():
		j.canaryFailed(j.watched, err) // there are no counters to wait for
	default:
		// Other work may have arrived since the last reading, so the next one decides.
		j.canary.pendingTimeout = err
		j.canary.timedOut = true
	}
}

// CanaryUnsupported records why the server can run no canary, for example from a promotion. The
// verdict shows that as a warning.
func (j *Judge) CanaryUnsupported(err error) {
	j.canary.unsupported = strings.TrimPrefix(err.Error(), preset.ErrUnsupported.Error()+": ")
	j.canary.endedAt = j.watched
	j.canary.failures = 0
	j.canary.gotError = false
	j.canary.timedOut = false
	j.gate.lost = false
	j.slow = false // no canary could end the warm-up
}

// Abandoned records that the caller has given up n canaries that the judge has not sent.
func (j *Judge) Abandoned(n uint32) { j.canary.abandoned += n }

// checkCanary uses a reading that began at askedAt to tell whether the latest canary had the engine
// to itself. If it had and timed out, it has failed.
func (j *Judge) checkCanary(askedAt time.Duration, reading preset.Progress) {
	canary := &j.canary
	inEngine := requests(reading)
	if reading.Hidden {
		canary.hiddenWork = true
	}

	// While a canary is in flight, any request beyond it and the abandoned ones is other work.
	if canary.running {
		if inEngine > canary.abandoned+1 {
			canary.sawOtherWork = true
		}
		return
	}

	// Only a reading that began after a timeout can decide about it. Any other only shows that
	// abandoned canaries have left: the engine cannot have more of them than requests.
	if canary.pendingTimeout == nil || askedAt < canary.endedAt {
		canary.abandoned = min(canary.abandoned, inEngine)
		return
	}

	// The canary that timed out is now abandoned too. It has failed, unless other work may have
	// delayed it.
	timeout := canary.pendingTimeout
	canary.pendingTimeout = nil
	canary.abandoned = min(canary.abandoned+1, inEngine)
	if canary.sawOtherWork || inEngine > canary.abandoned {
		j.scheduleRetry()
		return
	}
	j.canaryFailed(askedAt, timeout)
}

// canaryFailed counts a canary that got an error, or timed out in an idle engine. failedAt is when
// that became certain. The server is FAILED once enough canaries have failed for long enough.
func (j *Judge) canaryFailed(failedAt time.Duration, err error) {
	canary := &j.canary
	j.scheduleRetry()
	if canary.failures == 0 {
		canary.firstError = err.Error()
		canary.failingSince = canary.sentAt
	}
	canary.failures++

	// A canary that timed out may have waited behind a prompt that the counters do not show. The
	// failures must then last as long as a prompt may take.
	minDuration := j.limits.Unanswered()
	timedOut := errors.Is(err, context.DeadlineExceeded)
	if timedOut {
		j.noteSlow()
		if canary.hiddenWork {
			minDuration = max(minDuration, j.limits.Prefill)
		}
	}
	// Errors on all of a group's servers may have a common cause, which no restart would fix.
	if !timedOut && j.isLastServer() {
		minDuration = max(minDuration, j.limits.Prefill)
	}
	failingFor := failedAt - canary.failingSince
	if canary.failures < j.limits.Canaries || failingFor < minDuration {
		return
	}
	if !timedOut && j.shedsProbes() {
		return
	}
	if timedOut && canary.hiddenWork && j.unservedCounts() && j.mayBeWorking(failingFor) {
		return
	}

	// Word the reason.
	circumstance := "and no request succeeded"
	if timedOut && !canary.gotError {
		circumstance = "with no other requests visible"
	}
	promptNote := ""
	if timedOut && (canary.hiddenWork || j.blind()) {
		promptNote = ", " + overPrompt
	}
	reason := fmt.Sprintf("%d consecutive canaries failed %s, over at least %v%s: %s",
		j.limits.Canaries, circumstance, minDuration, promptNote, canary.firstError)
	j.fail(CauseCanary, reason)
}
