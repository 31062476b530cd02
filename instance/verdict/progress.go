// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"errors"
	"time"

	"github.com/hastate/hastate/instance/preset"
)

// work is what the counters have shown. Times are those of Judge.watched.
type work struct {
	// read is the newest reading, at readAt; counted: there is one.
	read    preset.Progress
	readAt  time.Duration
	counted bool
	// unread is why the counters cannot be read, empty if they can.
	unread string
	// uncounted: the server shows none.
	uncounted bool
	// since is when the engine showed life, or had nothing to do, last; still is for how long
	// the steps have certainly stood still after that.
	since, still time.Duration
	// prompt: all that the engine has may be prompts that it reads.
	prompt bool
	// parts is the newest count of Served.
	parts uint64
	// gated is set once there is such a count.
	gated bool
	// advances counts the readings that showed a step, or a part of a prompt read.
	advances uint64
	// offered is set if a gate has waited for a response since the engine last showed no work.
	offered bool
}

// requests are those that the engine has.
func requests(p preset.Progress) uint32 { return p.Running + p.Queued }

// Progress learns a reading of the counters that began at asked, or err why there is none.
func (j *Judge) Progress(asked, now time.Time, p preset.Progress, err error) {
	j.Pass(now)
	if err == nil {
		j.unread = ""
		j.uncounted = false
		if !p.Aside { // what shows its counters is not silent
			j.mute = 0
			j.spoke = j.watched
		}
		j.learn(j.before(asked), p)
		return
	}
	if none := errors.Is(err, preset.ErrUnsupported); j.unread == "" || none != j.uncounted {
		// The first one: others differ in a port, and say the same.
		j.unread = err.Error()
		j.uncounted = none
	}
}

// learn compares a reading with the one before. until is what had been watched when it
// began: until then at least the steps have stood still, if they are the same.
func (j *Judge) learn(until time.Duration, p preset.Progress) {
	last := j.read
	first := !j.counted
	if p.InStep && !first {
		// One that had nothing to do is given a canary.
		p.Running = last.Running
		p.Queued = last.Queued
	}
	restarted := p.Steps < last.Steps || p.Turnover < last.Turnover
	stepped := p.Steps > last.Steps
	// Only a step changes it: an engine that hangs shows what it did before.
	read := p.Reading != last.Reading
	// Only while the engine has the same requests as at its last step is none of them certain to be
	// a prompt: one that was read beside others may be left alone when those end.
	changed := p.Turnover != last.Turnover ||
		p.Running != last.Running ||
		p.Queued != last.Queued ||
		stepped && p.Turnover == 0
	changed = changed && (stepped || !j.onlyCanaryAdded(p))
	j.read = p
	j.counted = true
	j.readAt = j.watched
	j.warm = j.warm || p.Completed > 0 || first && p.Steps > 0
	switch {
	case first:
		j.alive()
	case restarted || p.Completed > last.Completed:
		j.moved()
		j.prompt = restarted || !stepped
	case stepped || read:
		j.advanced(j.hasOtherWork(p))
		j.prompt = !stepped
	}
	if stepped || read {
		j.advances++
	}
	j.offered = j.offered && requests(p) > 0
	j.trackQueue(last, p)
	j.prompt = j.prompt || first || changed
	j.settle(until, p)
	if requests(p) == 0 || !works(j.state) {
		j.endStall()
		j.prompt = true
		j.bypassed = 0
		if !j.tries() && j.failure.cause != CauseSaid {
			j.failure = failure{} // without canaries nobody could find out that it works again
		}
		return
	}
	j.still = max(until-j.since, 0)
	j.checkStall(p)
}

// Served learns what somebody sees who brings the server its requests. parts grows with each part
// of an answer that its model has made: that is as good as a step. busy: such an answer, or more of
// it, is waited for, so that a canary may wait, too. The counters of a server that shows all its
// work say more than that, and are all that counts.
func (j *Judge) Served(now time.Time, parts uint64, busy bool) {
	j.Pass(now)
	more := parts != j.parts
	// The first count includes earlier processes.
	j.warm = j.warm || more && j.gated
	j.gated = true
	j.parts = parts
	j.offered = j.offered || busy
	if !j.uncounted && !j.read.Hidden {
		return
	}
	if more {
		j.moved()
	}
	j.hidden = j.hidden || busy && j.running
}

// moved notes that the engine has produced output for a client.
func (j *Judge) moved() {
	j.failure = failure{}
	j.claims = 0
	j.foul = true
	j.ghosts = 0
	j.alive()
}

// hasOtherWork reports whether the step in a reading may have been for a client. A canary that is
// alone in the engine accounts for one step.
func (j *Judge) hasOtherWork(p preset.Progress) bool {
	own := j.running && !j.beside && !j.stepTaken && j.ghosts == 0 && requests(p) == 1
	j.stepTaken = true
	return p.Hidden || requests(p) > 0 && !own
}

// advanced notes a step, which proves less than output: an engine may count a step that fails, or
// whose result never reaches the client. Unless the engine may have other work, the step may be a
// canary's own, so it does not excuse that canary. No step excuses an error response.
func (j *Judge) advanced(otherWork bool) {
	j.endStall()
	if otherWork {
		j.foul = true
		j.ghosts = 0
		j.slow = false
	}
	probing := j.running || j.doubt != nil || j.failures > 0
	if j.failure.cause == CauseDecode || j.failure.cause == CausePrefill {
		j.failure = failure{}
	}
	if !j.erred && (otherWork || !probing) {
		j.failure = failure{}
		j.claims = 0
		j.failures = 0
		j.hidden = false
		j.proven = j.watched
	}
}

// endStall restarts the stall clock.
func (j *Judge) endStall() {
	j.since = j.watched
	j.still = 0
	j.confirming = false
}

// stalls reports whether the engine has work that it is to get on with.
func (j *Judge) stalls() bool { return j.counted && requests(j.read) > 0 && works(j.state) }

// bears is for how long its steps may stand still.
func (j *Judge) bears() time.Duration {
	if j.prompt {
		return j.limits.Prefill
	}
	return j.limits.Decode
}
