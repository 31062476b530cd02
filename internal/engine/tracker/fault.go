// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/status/condition"
)

const (
	// suspiciousRun is after how many bad answers to clients in a row we test the server ourselves. One is
	// enough if another server has served that request.
	suspiciousRun = 3
	// retestAfter is the time between two of our requests that fail.
	retestAfter = 3 * time.Second
)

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

// note records one more proof of a fault. Its first reason stands.
func (f *fault) note(now time.Duration, code condition.Code, reason string) {
	if f.code != code {
		*f = fault{code: code, reason: reason}
	}
	if f.count == 0 {
		f.since = now
	}
	f.count++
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
// server that may take long to answer needs no longer pause, unless the user has said so. Without a gate,
// nothing shows whether it still serves others.
func (t *Tracker) errorPause() time.Duration {
	switch {
	case t.cfg.IdleIsSet:
		return t.cfg.Idle
	case !t.hasGate:
		return min(t.cfg.Idle, Defaults.Idle)
	}
	return min(t.cfg.Idle, retestAfter)
}

// proofTime returns for how long our requests must keep failing.
func (t *Tracker) proofTime() time.Duration { return time.Duration(t.cfg.Canaries) * t.errorPause() }

// faultNeedsRestart reports whether a restart is worth trying. A server that serves nobody has nothing to
// lose, even if it is the last. Any other needs a replacement.
func (t *Tracker) faultNeedsRestart() bool {
	switch {
	case t.fault.count < t.cfg.Canaries || t.mayShedProbes():
		return false
	case t.fault.code == condition.Errors:
		return t.errorsNeedRestart()
	case t.fault.restarted || t.swap.active: // the cause is in the weights or the hardware
		return false
	}
	hasPassed := t.baseline.TokenTime > 0
	servesNobody := t.fault.code == condition.WrongAnswers && hasPassed && t.clients.textAt < t.fault.since
	return servesNobody || t.work.HasReplacement()
}

// errorsNeedRestart is faultNeedsRestart for canaries that get errors. Those also get further restarts, but
// rarely, because the first has not helped.
func (t *Tracker) errorsNeedRestart() bool {
	isKnownGood := t.cfg.TrustsCanary || t.baseline.CanaryPassed || t.work.Outdone.Count > 0
	lasted := t.now - t.fault.since
	if !isKnownGood || lasted < t.proofTime() || (t.fault.restarted && lasted < t.cfg.Prefill) {
		return false
	}

	// A server that is only full fails new requests too, but not for long.
	servesOthers := t.within(t.clients.outputAt, t.proofTime()) || t.hasRequestSince(t.fault.since)
	return !servesOthers || (lasted >= minWaitLimit && t.work.HasReplacement())
}

// hasRequestSince reports whether a request from before a point in time still waits for its first output.
// The server may be working on it.
func (t *Tracker) hasRequestSince(at time.Duration) bool {
	return max(t.work.Unanswered, t.work.Movable) > t.now-at
}

// clientsComplain reports whether clients have got several bad answers in a row, the last of them
// after a point in time.
func (t *Tracker) clientsComplain(after time.Duration) bool {
	return t.work.BadAnswers >= suspiciousRun && t.clients.badAnswerAt > after
}
