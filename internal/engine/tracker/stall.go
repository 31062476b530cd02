// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

const (
	// readmitAfter is how long an ejected server stays so without requests, if no canary can test it.
	readmitAfter = 10 * time.Second
	// doubtTime is how long a server stays doubtful. The next request must test it before the stall is
	// forgotten, or a hung server would never be restarted.
	doubtTime = 30 * time.Second
	// forgetAfter is how long without requests a stall is then forgotten.
	forgetAfter = time.Minute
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
	// excusedAt is when a client last waited for work that the server may be doing, or 0.
	excusedAt time.Duration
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

// evaluate updates the stalls after a new fact.
func (t *Tracker) evaluate() {
	if !t.serves() {
		return
	}
	if t.countsSteps() {
		t.paused = max(t.paused, t.withoutProgress(t.work.LongestWait))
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
	case waited >= min(t.ejectLimit(), t.waitLimit())/2:
		t.stall.noteWait(t.now, waited)
		t.stall.ejected = t.stall.ejected || t.requestsShowStall()
	case t.canary.missed > 0 && t.canariesCanRun():
		t.stall.waitedAt = t.now
	case !t.stall.ejected || !t.canariesCanRun():
		t.stall.expire(t.now)
	}
	if t.stall.since > 0 && t.clientMayBeServed() {
		t.stall.excusedAt = t.now
	}
	if !t.stall.restart && t.stallNeedsRestart() {
		t.stall.restart = true
		t.stall.limit = t.restartLimit()
		t.stall.inPrompt = t.mayBePrompt()
	}
}

// requestsShowStall reports whether the requests that wait are enough to eject the server. Without
// counters, it may be working on them, unless its tokens have stopped.
func (t *Tracker) requestsShowStall() bool {
	work := t.work
	waited := t.longestWait()
	if t.countsSteps() {
		return waited >= t.ejectLimit()
	}

	stopped := work.StreamPause
	if work.CPU == evidence.CPUIdle {
		stopped = max(stopped, work.TextWait)
	}
	return t.withoutProgress(stopped) >= t.ejectLimit() || waited >= t.waitLimit()
}

// briefStall returns for how long the server has stalled, if that is far longer than usual, and
// otherwise 0. Its requests then get hedged before it is ejected. That is right whether it hangs or
// compiles, and too cheap to bother an operator with.
func (t *Tracker) briefStall() time.Duration {
	waited := t.longestWait()
	if t.countsSteps() {
		waited = t.withoutProgress(t.work.LongestWait) // without a gate, there is nothing to hedge
	}
	limit, isKnown := t.pauseLimit()
	hasEvidence := t.countsSteps() || t.canary.unanswered()
	if !isKnown || !hasEvidence || waited < limit {
		return 0
	}
	return waited
}

// isDoubtful reports whether anything at all speaks against giving the server a new request.
func (t *Tracker) isDoubtful() bool {
	return t.within(t.stall.waitedAt, doubtTime) || t.unresponsive() || t.refusesOrFails(doubtTime)
}

// mayBePrompt reports whether the stall may be a request that has had no output yet.
func (t *Tracker) mayBePrompt() bool {
	return !t.countsSteps() || t.counters.changedAt >= t.progressAt || t.clients.unansweredAt >= t.progressAt
}

// promptTime returns evidence.Suspicion.PromptTime. A CPU reads a prompt for minutes, and most servers keep
// one busy while they wait for their GPU.
func (t *Tracker) promptTime() time.Duration {
	if t.work.CPU == evidence.CPUIdle {
		return minWaitLimit
	}
	return t.cfg.Prefill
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
		return t.cfg.Unanswered()
	case t.mayBePrompt():
		return t.workLimit()
	}
	return t.cfg.Decode
}

// stallNeedsRestart reports whether the stall has outlasted its limit. If the server can run a
// canary, that must not have passed either.
func (t *Tracker) stallNeedsRestart() bool {
	isOver := t.stall.since > 0 && t.stall.length() >= t.restartLimit()
	if !isOver || t.stallIsExcused() || t.cfg.OnlyProbed || t.mayRunJob() {
		return false
	}
	// A user's limit may be shorter than a canary's timeout.
	isOverdue := t.canary.running && t.now-t.canary.sentAt >= t.restartLimit()/2
	return !t.canariesCanRun() || t.canary.failedAt > t.stall.since || isOverdue
}

// stallIsExcused reports whether a client may be served, or has only just left. That proves nothing,
// because its hedge may have won. Later requests or canaries must wait in vain too.
func (t *Tracker) stallIsExcused() bool {
	limit := t.waitLimit()
	if t.canariesCanRun() {
		limit = minWaitLimit // a canary is short, however long the clients' requests are
	}
	return t.stall.excusedAt > 0 && t.stall.waitedAt-t.stall.excusedAt < limit
}

// clientMayBeServed reports whether a client waits for a server that may be working for it. Those
// who came after the stall had reached its limit do not count, or steady traffic would keep a hung
// server forever.
func (t *Tracker) clientMayBeServed() bool {
	if t.countsSteps() || t.unresponsive() || t.cfg.StallIsSet {
		return false
	}
	waited := max(t.work.LongestWait, t.work.Unanswered)
	return waited > 0 && t.stall.length()-waited < t.restartLimit()
}

// warmsUp reports whether the first request of the process is slow, and has time left.
func (t *Tracker) warmsUp() bool {
	return !t.warm && t.canary.missed > 0 && !t.stall.restart
}
