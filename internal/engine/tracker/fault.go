// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/status/condition"
)

// suspiciousRun is after how many bad answers to clients in a row we test the server ourselves.
const suspiciousRun = 3

// fault is what our own requests have found wrong with a server that responds. It ejects the server
// at once. The zero value means that there is none.
type fault struct {
	// code is Errors, WrongAnswers or Slow.
	code   condition.Code
	reason string
	// count is how often this process has shown it, and since is when it first did.
	count int
	since time.Duration
	// restarted is set if an earlier process had it too.
	restarted bool
}

// noteFault records one more proof of a fault. Its first reason stands.
func (t *Tracker) noteFault(code condition.Code, reason string) {
	if t.fault.code != code {
		t.fault = fault{code: code, reason: reason}
	}
	if t.fault.count == 0 {
		t.fault.since = t.now
	}
	t.fault.count++
}

// noteRestart keeps a server from counting as healthy just because it was restarted.
func (f *fault) noteRestart() {
	f.restarted = f.code != condition.None
	f.count = 0
}

// isUncured reports whether the fault has outlasted a restart.
func (f *fault) isUncured() bool { return f.restarted && f.count > 0 }

// describe returns what is wrong, or "".
func (f *fault) describe() string {
	if f.isUncured() {
		return f.reason + ", also after a restart"
	}
	return f.reason
}

// endErrors ends a fault that any success disproves.
func (f *fault) endErrors() {
	if f.code == condition.Errors {
		*f = fault{}
	}
}

// errorPause returns the time between two canaries that get errors. An error takes no time, so a
// server that may take long to answer needs no longer pause, unless the user has said so.
func (t *Tracker) errorPause() time.Duration {
	if t.cfg.IdleIsSet {
		return t.cfg.Idle
	}
	return min(t.cfg.Idle, Defaults.Idle)
}

// faultNeedsRestart reports whether a restart is worth trying. Wrong or slow answers get one, while
// another server works. A server that only gives errors has nothing to lose, even if it is the last.
// It also gets further restarts, but rarely, because the first has not helped.
func (t *Tracker) faultNeedsRestart() bool {
	if t.fault.count < t.cfg.Canaries || t.mayShedProbes() {
		return false
	}
	if t.fault.code != condition.Errors {
		return !t.fault.restarted && t.work.HasReplacement() && !t.swap.active
	}

	limit := time.Duration(t.cfg.Canaries) * t.errorPause()
	if t.fault.restarted {
		limit = max(limit, t.cfg.Prefill)
	}
	return t.now-t.fault.since >= limit
}

// clientsComplain reports whether clients have got several bad answers in a row, the last of them
// after a point in time.
func (t *Tracker) clientsComplain(after time.Duration) bool {
	return t.work.BadAnswers >= suspiciousRun && t.clients.badAnswerAt > after
}
