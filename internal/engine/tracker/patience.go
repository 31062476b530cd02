// SPDX-License-Identifier: Apache-2.0

package tracker

import "time"

const (
	// hedgeAfter is how long an engine with counters may pause before its requests are hedged.
	hedgeAfter = time.Second
	// ejectAfter is how long a server's counters or tokens may stop before it is ejected.
	ejectAfter = 5 * time.Second
	// patienceTime is how long a pause that has ended by itself raises those two.
	patienceTime = 10 * time.Minute

	// minWaitLimit is how long a request may wait for a server that shows nothing of its work.
	minWaitLimit = 30 * time.Second
	// waitFactor is how many times the longest wait that has ended well it may wait, if that is more.
	waitFactor = 3
)

// patience is the longest recent pause of a server that has gone on by itself.
type patience struct {
	pause     time.Duration
	learnedAt time.Duration
}

// recentPause returns that pause, or 0.
func (t *Tracker) recentPause() time.Duration {
	if t.within(t.patience.learnedAt, patienceTime) {
		return t.patience.pause
	}
	return 0
}

// pauseLimit returns how long the server may stand still before its requests are hedged. Without
// counters, that is known only for a quick server with the user's own canary, which then stands in
// for them.
func (t *Tracker) pauseLimit() (_ time.Duration, isKnown bool) {
	if t.countsSteps() {
		return max(hedgeAfter+2*t.counters.lag, 2*t.recentPause()), t.warm
	}
	limit := max(ejectAfter, waitFactor*t.work.LongestAnswered)
	isQuick := t.Served() && limit < minWaitLimit
	return limit, isQuick && t.cfg.TrustsCanary && t.canariesCanRun() && !t.mayRunJob()
}

// ejectLimit returns how long the server's counters or tokens may stop.
func (t *Tracker) ejectLimit() time.Duration {
	return max(min(ejectAfter, t.cfg.Decode), 2*t.recentPause())
}

// waitLimit returns how long a server may show nothing, if that says nothing about its work.
func (t *Tracker) waitLimit() time.Duration {
	limit := max(minWaitLimit, waitFactor*t.baseline.LongestAnswered)
	if t.cfg.StallIsSet {
		return min(limit, t.cfg.Prefill)
	}
	return limit
}

// learnPatience is called for a stall that has ended by itself.
func (t *Tracker) learnPatience(ended stall) {
	if !ended.beganIdle && !ended.restart && (ended.ejected || t.countsSteps()) {
		t.learnPause(ended.length())
	}
}

// learnPause records a pause that has ended by itself. One of half the length keeps an earlier one
// in mind.
func (t *Tracker) learnPause(pause time.Duration) {
	recent := t.recentPause()
	if t.warm && pause > 0 && pause >= recent/2 {
		t.patience = patience{pause: max(pause, recent), learnedAt: t.now}
	}
}

// learnWait records a wait that has ended well. It outlives the process, and reaches the model's
// other servers.
func (t *Tracker) learnWait(wait time.Duration) {
	if waitFactor*wait > minWaitLimit {
		t.baseline.LongestAnswered = max(t.baseline.LongestAnswered, wait.Truncate(time.Second))
	}
}
