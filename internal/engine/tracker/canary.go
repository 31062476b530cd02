// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// retryUnsupported is the number of canary intervals after which a server that could run no canary
// is tried again. It may have another model by then.
const retryUnsupported = 30

// canary is what is known about canaries, which are requests for one unit of work.
type canary struct {
	// unsupported is why the server can run none, or "" if it can.
	unsupported string
	// keyError is why the server rejected the latest one's API key, or "" if it did not.
	keyError string

	// running is set while one is in flight. engine is the one that it is for, or "".
	running bool
	engine  string
	sentAt  time.Duration
	// sentIdle is set if the server certainly had no work of clients then.
	sentIdle bool
	// failedAt is when one last ended without success.
	failedAt time.Duration
	// missed counts those that have timed out since the engine last made progress.
	missed int
	// missedError is the error of the first of them.
	missedError string
	// retest is set if a canary of someone else got an error.
	retest bool

	// others counts the canaries of someone else that are in flight.
	others int
	// abandoned counts those that were given up, and that the engine may still show as work.
	abandoned int
}

// unanswered reports whether a canary waits for the engine, or has in vain.
func (c *canary) unanswered() bool { return c.running || c.missed > 0 }

// ownRequests returns how many of the engine's requests may be ours.
func (t *Tracker) ownRequests() int {
	own := t.canary.others + t.canary.abandoned
	if t.canary.running {
		own++
	}
	if t.samples.running {
		own++
	}
	if t.replays.running {
		own++
	}
	return own
}

// canariesCanRun reports whether a canary could test the server.
func (t *Tracker) canariesCanRun() bool {
	return t.cfg.CanaryEvery > 0 && t.canary.unsupported == "" && t.canary.keyError == ""
}

// WantsCanary reports whether a canary is to be sent now.
func (t *Tracker) WantsCanary() bool {
	if t.cfg.CanaryEvery <= 0 || t.canary.running || !t.serves() {
		return false
	}

	// After one that did not pass, the next has to wait.
	pause := t.cfg.Idle
	if t.fault.code == condition.Errors {
		pause = t.errorPause()
	}
	if t.canary.unsupported != "" && !t.clientsComplain(t.canary.sentAt) {
		pause = retryUnsupported * t.cfg.CanaryEvery
	}
	if t.canary.failedAt >= t.canary.sentAt && t.within(t.canary.sentAt, pause) {
		return false
	}

	if t.stallNeedsCanary() || t.replayNeedsCanary() {
		return true
	}
	if t.state != pb.InstanceState_INSTANCE_STATE_READY {
		return false
	}
	// Clients may cause bad answers all day, so those get few canaries.
	isRested := !t.within(t.canary.sentAt, min(t.cfg.Idle, Defaults.Idle))
	complaints := t.work.LastFailed && t.clientsComplain(t.canary.sentAt) && isRested
	return t.fault.code == condition.Errors || t.canary.retest || complaints || t.canaryIsDue()
}

// stallNeedsCanary reports whether a canary could end a stall, or has to confirm it.
func (t *Tracker) stallNeedsCanary() bool {
	if t.engineToTest() != "" {
		return !t.within(t.canary.sentAt, t.cfg.Interval)
	}
	if t.stall.since == 0 {
		return false
	}

	restartIsNear := t.stall.length() >= t.restartLimit()-t.cfg.Idle
	if t.protectsCache() {
		return restartIsNear || (t.stall.ejected && !t.work.Busy)
	}
	// Counters that stand may only mean that the requests wait for something else, such as a grammar.
	limit, isKnown := t.pauseLimit()
	hedgeIsNear := isKnown && t.stall.length() >= limit/2
	return restartIsNear || t.stall.ejected || t.countsSteps() || hedgeIsNear
}

// canaryIsDue reports whether nothing has succeeded for the canary interval, and a canary would not
// have to wait behind clients.
func (t *Tracker) canaryIsDue() bool {
	if t.now-t.succeededAt < t.cfg.CanaryEvery || t.protectsCache() {
		return false
	}
	if t.countsSteps() && t.hasClientWork() {
		// Requests wait although the engine makes steps. Its output may get lost.
		return t.counters.latest.Queued == 0 && (t.missesRequests() || t.work.StreamPause >= ejectAfter)
	}
	showsWork := t.hasRecentReading() || (t.cfg.Blind && t.counters.unsupported)
	return showsWork && !t.hasClientWork()
}

// CanarySent records that a canary is in flight. It returns the engine to send it to, or "" for any.
func (t *Tracker) CanarySent(now time.Time) (engine string) {
	engine = t.engineToTest()
	t.Pass(now)
	seesAllWork := t.cfg.Gated || (t.cfg.IdleIsSet && !t.counters.latest.Hidden)
	t.canary.sentIdle = seesAllWork && t.clients.requestAt < t.progressAt && !t.hasClientWork()
	t.canary.running = true
	t.canary.engine = engine
	t.canary.sentAt = t.now
	t.canary.retest = false
	return engine
}

// CanaryEnded records how the canary ended. An error that matches context.DeadlineExceeded means
// that it was given up after Config.Idle, and preset.ErrUnsupported that the server can run none.
// context.Canceled, preset.ErrBusy and preset.ErrKey prove nothing.
func (t *Tracker) CanaryEnded(now time.Time, err error) {
	t.Pass(now)
	if !t.canary.running {
		return // it was for a process that has exited
	}
	t.canary.running = false
	t.canary.keyError = ""
	if err != nil {
		t.canary.failedAt = t.now
	}

	switch {
	case err == nil:
		t.canaryPassed()
	case errors.Is(err, preset.ErrUnsupported):
		t.CanaryUnsupported(err)
	case errors.Is(err, preset.ErrKey):
		t.canary.keyError = err.Error()
	case errors.Is(err, context.DeadlineExceeded):
		t.canaryTimedOut(err)
	case !IsErrorResponse(err):
	case t.canaryCounts():
		t.canary.unsupported = ""
		t.fault.note(t.now, condition.Errors, err.Error())
	default:
		t.CanaryUnsupported(NeverPassed(err))
	}
	t.evaluate()
}

// IsErrorResponse reports whether a canary has failed, and not merely timed out or been turned away.
func IsErrorResponse(err error) bool {
	others := []error{context.DeadlineExceeded, context.Canceled, preset.ErrUnsupported, preset.ErrBusy, preset.ErrKey}
	return err != nil && !slices.ContainsFunc(others, func(other error) bool { return errors.Is(err, other) })
}

func (t *Tracker) canaryPassed() {
	t.canary.unsupported = ""
	t.baseline.CanaryPassed = true
	t.fault.endErrors()
	t.noteSuccess()
}

// canaryTimedOut ejects the server, unless the canary has waited behind requests that made progress.
func (t *Tracker) canaryTimedOut(err error) {
	t.canary.abandoned++
	if t.progressAt > t.canary.sentAt {
		return
	}

	if t.canary.missed == 0 {
		t.canary.missedError = err.Error()
	}
	t.canary.missed++
	if t.stall.since == 0 {
		t.stall.beganIdle = t.canary.sentIdle && t.work.Unanswered < t.now-t.canary.sentAt-t.cfg.Interval
	}
	t.stall.noteWait(t.now, t.now-t.canary.sentAt)
	isPatient := t.ejectLimit() > ejectAfter && t.stall.length() < t.ejectLimit()
	t.stall.ejected = t.stall.ejected || !isPatient
}

// canaryCounts reports whether a canary's error says something about the server. The model may not
// understand one that it has never passed, unless it fails its clients too.
func (t *Tracker) canaryCounts() bool {
	clientsFail := t.work.LastFailed && t.clientsComplain(0)
	return t.cfg.TrustsCanary || t.baseline.CanaryPassed || t.fault.code == condition.Errors || clientsFail
}

// neverPassedError is the error of a canary that does not count.
type neverPassedError struct{ error }

// NeverPassed returns what CanaryUnsupported is to be told about a canary that does not count.
func NeverPassed(err error) error { return neverPassedError{err} }

func (e neverPassedError) Error() string {
	return "the model has never passed one (set canary.path for a request that it accepts): " + e.error.Error()
}

// CanaryUnsupported records why the server can run no canary. The decision shows that as a warning.
func (t *Tracker) CanaryUnsupported(err error) {
	t.canary.unsupported = strings.TrimPrefix(err.Error(), preset.ErrUnsupported.Error()+": ")
	t.canary.sentAt = max(t.canary.sentAt, time.Nanosecond)
	t.canary.failedAt = t.now
	t.canary.missed = 0
	t.fault.endErrors()
}

// Tested records the result of a canary that the tracker has not asked for, such as that of a
// promotion. After an error, it wants one of its own at once.
func (t *Tracker) Tested(err error) {
	switch {
	case err == nil:
		t.canaryPassed()
	case !errors.Is(err, context.Canceled):
		t.canary.retest = true
	}
}

// OtherCanaries records how many canaries that the tracker has not asked for are in flight, and how
// many were given up since the last call.
func (t *Tracker) OtherCanaries(running, abandoned int) {
	t.canary.others = running
	t.canary.abandoned += abandoned
}
