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

// failingLimit returns how long our own requests must keep failing before a restart.
func (t *Tracker) failingLimit() time.Duration { return time.Duration(t.cfg.Canaries) * t.cfg.Idle }

// faultNeedsRestart reports whether a restart is worth trying. A fault gets one, while another server
// works. Errors also get further ones, because such a server is of no use meanwhile.
func (t *Tracker) faultNeedsRestart() bool {
	lasted := t.now - t.fault.since
	if t.fault.count < t.cfg.Canaries || t.mayShedProbes() {
		return false
	}
	if t.fault.code != condition.Errors {
		return !t.fault.restarted && t.work.HasReplacement() && !t.swap.active
	}

	isLast := t.work.Replaceable != nil && !t.work.HasReplacement()
	if t.fault.restarted || isLast {
		return lasted >= max(t.failingLimit(), t.cfg.Prefill)
	}
	return lasted >= t.failingLimit()
}

// clientsComplain reports whether clients have got several bad answers in a row, the last of them
// after a point in time.
func (t *Tracker) clientsComplain(after time.Duration) bool {
	return t.work.BadAnswers >= suspiciousRun && t.clients.badAnswerAt > after
}
