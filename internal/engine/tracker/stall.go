// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

const (
	// ejectAfter is how long a server may make no progress on its requests before it is ejected. It
	// gets twice as long if nothing tells that from a request that takes long.
	ejectAfter = 5 * time.Second
	// readmitAfter is how long an ejected server stays so without requests, if no canary can test it.
	readmitAfter = 10 * time.Second
	// forgetAfter is how long without requests a stall is then forgotten.
	forgetAfter = time.Minute
	// patienceTime is how long a server that has recovered from a stall by itself gets twice that
	// stall's length in place of ejectAfter.
	patienceTime = 10 * time.Minute
	// WorkTime is the default time for a server that may be working. vLLM and SGLang allow a step as
	// long. The first request of a process gets at least that, because it may compile kernels.
	WorkTime = 300 * time.Second
)

// stall is a time in which requests have waited, and the engine has made no progress. The zero value
// means that there is none.
type stall struct {
	// since is when the first of them began to wait.
	since time.Duration
	// waitedAt is when one was last seen waiting.
	waitedAt time.Duration
	ejected  bool
	// beganIdle is set if the server certainly had no work of clients when the stall began.
	beganIdle bool
	// restart is set once the stall has lasted too long.
	restart bool
	// limit and inPrompt are restartLimit and mayBePrompt at that moment. Later counts must not change
	// what is said about it.
	limit    time.Duration
	inPrompt bool
}

// noteWait records that a request has waited for so long.
func (s *stall) noteWait(now, waited time.Duration) {
	if s.since == 0 {
		s.since = max(now-waited, time.Nanosecond)
	}
	s.waitedAt = now
}

// expire ends a stall that nothing has confirmed for a while.
func (s *stall) expire(now time.Duration) {
	switch rest := now - s.waitedAt; {
	case rest >= forgetAfter:
		*s = stall{}
	case rest >= readmitAfter:
		s.ejected = false
		s.restart = false
	}
}

// length returns for how long the stall has certainly lasted.
func (s stall) length() time.Duration { return s.waitedAt - s.since }

// patience replaces ejectAfter for a server whose healthy work has long pauses.
type patience struct {
	limit     time.Duration
	learnedAt time.Duration
}

// ejectLimit returns how long the server may make no progress.
func (t *Tracker) ejectLimit() time.Duration {
	if t.within(t.patience.learnedAt, patienceTime) {
		return t.patience.limit
	}
	return min(ejectAfter, t.cfg.Decode)
}

// learnPatience is called for a stall that has ended by itself.
func (t *Tracker) learnPatience(ended stall) {
	usedPatience := t.ejectLimit() > ejectAfter && ended.length() >= t.ejectLimit()/4
	if !ended.ejected && !usedPatience || ended.beganIdle || ended.restart || !t.warm {
		return
	}
	t.patience.learnedAt = t.now
	if ended.ejected {
		t.patience.limit = 2 * ended.length()
	}
}

// evaluate updates the stalls after a new fact.
func (t *Tracker) evaluate() {
	if !t.serves() {
		return
	}
	t.checkStall()
	t.checkEngines()
}

// withoutProgress returns the part of a request's wait in which the engine has made no progress.
func (t *Tracker) withoutProgress(waited time.Duration) time.Duration {
	return min(waited, t.now-t.progressAt)
}

// longestWait returns for how long a request has waited without any progress of the engine.
func (t *Tracker) longestWait() time.Duration {
	waited := t.work.LongestWait
	if t.shownClients() > 0 {
		waited = max(waited, t.counters.readAt-t.counters.emptyAt)
	}
	if t.canary.running && t.stall.since > 0 { // in the counters, it may hide the request that it tests for
		waited = max(waited, t.now-t.stall.since)
	}
	return t.withoutProgress(waited)
}

func (t *Tracker) checkStall() {
	waited := t.longestWait()
	switch {
	case waited >= t.ejectLimit()/2:
		t.stall.noteWait(t.now, waited)
		t.stall.ejected = t.stall.ejected || t.requestsShowStall()
	case t.canary.missed > 0 && t.canariesCanRun():
		t.stall.waitedAt = t.now
	case !t.stall.ejected || !t.canariesCanRun():
		t.stall.expire(t.now)
	}
	if !t.stall.restart && t.stallNeedsRestart() {
		t.stall.restart = true
		t.stall.limit = t.restartLimit()
		t.stall.inPrompt = t.mayBePrompt()
	}
}

// requestsShowStall reports whether the requests that wait are enough to eject the server.
func (t *Tracker) requestsShowStall() bool {
	work := t.work
	limit := t.ejectLimit()
	waits := func(waited, limit time.Duration) bool { return t.withoutProgress(waited) >= limit }

	switch {
	case t.countsSteps():
		return t.longestWait() >= limit
	case waits(work.StreamPause, limit), waits(work.OtherWait, 2*limit):
		return true
	case work.CPU == evidence.CPUIdle && waits(work.OtherWait, limit):
		return true
	}
	return !t.mayBeWorking() && waits(work.LongestWait, limit)
}

// mayBeWorking reports whether a server that does not count its steps may be working on its oldest
// request, or on a job.
func (t *Tracker) mayBeWorking() bool {
	if t.countsSteps() {
		return false
	}
	generatesNothing := t.work.WaitsForText && t.work.CPU == evidence.CPUIdle
	failedEarlierOnes := t.stall.since > 0 && t.now-t.work.LongestWait-t.stall.since >= ejectAfter
	return t.mayRunJob() || (!generatesNothing && !failedEarlierOnes)
}

// mayBePrompt reports whether the stall may be a request that has had no output yet.
func (t *Tracker) mayBePrompt() bool {
	return !t.countsSteps() || t.counters.changedAt >= t.progressAt || t.clients.unansweredAt >= t.progressAt
}

// workLimit returns how long a request without output may take. Only the counters or an idle CPU
// speak against longer work, so without those it gets twice the time.
func (t *Tracker) workLimit() time.Duration {
	if t.hasGate && !t.countsSteps() && t.work.CPU != evidence.CPUIdle {
		return 2 * t.cfg.Prefill
	}
	return t.cfg.Prefill
}

// restartLimit returns how long a stall may last.
func (t *Tracker) restartLimit() time.Duration {
	switch {
	case !t.warm:
		return max(WorkTime, t.workLimit())
	case t.stall.beganIdle:
		return t.failingLimit()
	case t.mayBePrompt():
		return t.workLimit()
	}
	return t.cfg.Decode
}

// stallNeedsRestart reports whether the stall has outlasted its limit. If the server can run a
// canary, that must not have passed either.
func (t *Tracker) stallNeedsRestart() bool {
	if t.stall.since == 0 || t.stall.length() < t.restartLimit() || t.mayRunJob() {
		return false
	}
	// A user's limit may be shorter than a canary's timeout.
	isOverdue := t.canary.running && t.now-t.canary.sentAt >= t.restartLimit()/2
	return !t.canariesCanRun() || t.canary.failedAt > t.stall.since || isOverdue
}

// warmsUp reports whether the first request of the process is slow, and has time left.
func (t *Tracker) warmsUp() bool {
	return !t.warm && t.canary.missed > 0 && !t.stall.restart
}
