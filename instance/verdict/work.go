// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"fmt"
	"time"

	"github.com/hastate/hastate/instance/evidence"
)

const (
	// workingFactor is how many times Limits.Prefill a request gets in a server that may be working
	// on it. By default that is the timeout of OpenAI's and Anthropic's SDKs.
	workingFactor = 5
	// unresponsiveIntervals is after how many intervals without any response a server is
	// unresponsive.
	unresponsiveIntervals = 6
	// suspiciousRun is how many bad answers in a row call for a canary.
	suspiciousRun = 3
	// lagReadings is within how many readings a server's gauges are expected to show a request.
	lagReadings = 8
)

// gateState is what a gate has seen of the server's requests. Times are those of Judge.watched.
type gateState struct {
	// reported is set once a gate has reported anything.
	reported bool
	// work is its latest report.
	work evidence.Work
	// reportedAt is when that came.
	reportedAt time.Duration
	// waited is set if the gate has waited for a response since the engine last showed no work.
	waited bool
	// newlyAvoided is set if it has begun to avoid the server since the last reading.
	newlyAvoided bool
	// outputAt is when it last saw output, or 0 if it never has.
	outputAt time.Duration
	// computedAt is when the server was last known to use its CPU, or 0.
	computedAt time.Duration
	// badAnswersAt is when the run of bad answers last grew while it was suspicious.
	badAnswersAt time.Duration

	// unserved is for how long requests have waited since the engine last showed that it works. The
	// time without requests does not count.
	unserved time.Duration
	// hadRequests is set if the server had requests when it last responded.
	hadRequests bool
	// blocked is set if the server had an unanswered request when it stopped responding. It may go
	// on with that after the client has left.
	blocked bool

	// missing is set while the gate waits for more requests than the counters show.
	missing bool
	// missingSince is when that began.
	missingSince time.Duration
	// recentlyWaiting has work.Waiting at the last readings, the latest first.
	recentlyWaiting [lagReadings]int
	// oldestMissedAt is when the counters last showed no request, although one had waited long.
	oldestMissedAt time.Duration
	// previouslyShown is how many requests the counters showed at the reading before the latest.
	previouslyShown int
	// previouslyOld is evidence.Work.Old at that time.
	previouslyOld int
	// lost is set once missing has lasted without any output, until a request succeeds.
	lost bool
}

// Served records what a gate sees of the server's responses. parts grows with each part of a
// response that the model has generated, which is as good as a step. busy is set while the gate
// waits for such a response or for more of it, so that a canary may have to wait too. For a server
// whose counters show all of its work, only those count as progress.
func (j *Judge) Served(now time.Time, parts uint64, busy bool) {
	j.Work(now, evidence.Work{Output: parts, Busy: busy})
}

// Work is Served with all that a node knows about the server's requests.
func (j *Judge) Work(now time.Time, work evidence.Work) {
	j.Pass(now)
	gate := &j.gate
	previous := gate.work
	hasNewOutput := work.Output != previous.Output

	// The first counts include the responses of earlier processes.
	if gate.reported {
		j.noteDelivery(previous, work)
	}
	if previous.Waiting > 0 && work.Waiting > 0 && servesRequests(j.state) {
		gate.unserved += j.watched - gate.reportedAt
	}
	gate.reported = true
	gate.reportedAt = j.watched
	gate.work = work
	if work.Busy {
		gate.waited = true
	}
	if work.CPU == evidence.CPUBusy {
		gate.computedAt = j.watched
	}
	if work.Avoided && !previous.Avoided {
		gate.newlyAvoided = true
	}
	j.noteBlockingRequest(work)

	countersShowAllWork := !j.counters.unsupported && !j.counters.latest.Hidden
	if hasNewOutput && !countersShowAllWork {
		j.noteOutput()
	}

	// A canary may be waiting behind a client's request. If the counters show all work, that can
	// only be one that came before it, and is still in its first step.
	cameBeforeCanary := work.Unanswered > 0 && j.watched-work.Unanswered <= j.firstCanaryAt()
	isBlocked := gate.blocked && j.unresponsive()
	mayQueue := (work.Busy && !countersShowAllWork) || cameBeforeCanary || isBlocked
	if j.canary.running && mayQueue {
		j.canary.hiddenWork = true
	}
	j.checkUnserved()
}

// noteDelivery records what the server has delivered between two reports. That shows that it is
// alive, whatever its probes say.
func (j *Judge) noteDelivery(previous, work evidence.Work) {
	hasNewOutput := work.Output != previous.Output
	if hasNewOutput || work.Responses != previous.Responses {
		j.noteAlive()
	}
	if hasNewOutput {
		j.warm = true
		j.gate.outputAt = j.watched
		j.gate.unserved = 0
		j.gate.lost = false
	}
	if work.BadAnswers >= suspiciousRun && work.BadAnswers != previous.BadAnswers {
		j.gate.badAnswersAt = j.watched
	}
}

// noteAlive records that the server has responded to anything.
func (j *Judge) noteAlive() {
	if j.gate.blocked && j.unresponsive() {
		j.endStall() // its counters could not move while its front end was blocked
	}
	j.gate.blocked = false
	j.gate.hadRequests = j.gate.work.Requests > 0
	j.probes.silent = 0
	j.respondedAt = j.watched
}

// unresponsive reports whether a server that has served responds to nothing now.
func (j *Judge) unresponsive() bool {
	return servesRequests(j.state) && j.watched-j.respondedAt >= unresponsiveIntervals*j.limits.Interval
}

// lastWell returns until when a server that does not respond may have been well: its next probe was
// not due before. A server without requests is probed less often.
func (j *Judge) lastWell() time.Duration {
	if j.gate.hadRequests {
		return j.respondedAt + 2*j.limits.Interval
	}
	return j.respondedAt + MinReadings*j.limits.Interval
}

// missedProbeAt returns when the first probe was due after the server's last sign of life. Output
// between two probes does not postpone the second.
func (j *Judge) missedProbeAt() time.Duration {
	latest := j.lastWell() - j.limits.Interval
	if j.probeDueAt < j.respondedAt {
		return latest
	}
	return min(latest, j.probeDueAt)
}

// noteBlockingRequest notes if a request may be why the server does not respond. One that
// another server would take over counts only if there is none.
func (j *Judge) noteBlockingRequest(work evidence.Work) {
	cameBefore := func(age time.Duration) bool { return age > 0 && j.watched-age <= j.lastWell() }
	responseOverdue := j.watched-j.respondedAt > j.limits.Interval

	switch {
	case j.gate.blocked:
	case cameBefore(work.Unanswered):
		j.gate.blocked = true
	case responseOverdue && (cameBefore(work.Movable) || cameBefore(work.LongestWait)):
		j.gate.blocked = !work.HasReplacement()
	}
}

// silenceExcused reports whether a server that does not respond may be working on a request.
func (j *Judge) silenceExcused() bool {
	silence := j.watched - j.respondedAt
	return j.gate.blocked && (silence < j.limits.Prefill || j.mayBeWorking(silence))
}

// mayBeWorking reports whether a server whose counters do not show its work gets more time, after a
// request has waited for so long. It does if it computes, even after the client has left. If that is
// unknown, it does while the request is there and holds up no other.
func (j *Judge) mayBeWorking(waited time.Duration) bool {
	work := j.gate.work
	if waited >= workingFactor*j.limits.Prefill {
		return false
	}
	// One that has just finished needs the time to respond to a canary.
	if j.gate.computedAt > 0 && j.watched-j.gate.computedAt < j.limits.Idle {
		return true
	}
	hasRequest := work.Waiting > 0 || work.Unanswered > 0
	return hasRequest && (work.MayTakeLong || (work.CPU == evidence.CPUUnknown && work.Pooled))
}

// isLastServer reports whether no other server of the group could take the requests.
func (j *Judge) isLastServer() bool {
	return j.gate.work.Replaceable != nil && !j.gate.work.Replaceable.Holds()
}

// shedsProbes reports whether a server that reports failure may only be refusing probes while it is
// full, as it is serving its clients. With counters, each step shows that.
func (j *Judge) shedsProbes() bool {
	work := j.gate.work
	hasRecentOutput := j.gate.outputAt > 0 && j.watched-j.gate.outputAt < j.limits.Decode
	serves := hasRecentOutput && work.Requests > 0

	// A request that it accepted before it began to refuse probes gets its time.
	cameBefore := work.Unanswered > 0 && j.watched-work.Unanswered <= j.probes.reportedAt
	works := cameBefore && (work.Unanswered < j.limits.Prefill || j.mayBeWorking(work.Unanswered))

	reportsFailure := j.probes.reportedFailure != ""
	return reportsFailure && !j.hasRecentReading() && !work.LastFailed && (serves || works)
}

// unservedCounts reports whether requests without output are the only sign of a hang.
func (j *Judge) unservedCounts() bool { return !j.hasRecentReading() || j.counters.latest.Hidden }

// suspectsUnserved reports whether it is time for a canary to confirm that requests are not served.
func (j *Judge) suspectsUnserved() bool {
	return j.unservedCounts() && j.gate.work.Waiting > 0 && j.gate.unserved >= j.limits.Prefill-j.limits.Idle
}

// unservedConfirmed reports whether a canary has not passed since the requests began to wait.
func (j *Judge) unservedConfirmed() bool { return j.canary.missedAt > j.provenAt }

// checkUnserved fails a server whose counters do not show its work, if requests have waited for
// Limits.Prefill and no output has come.
func (j *Judge) checkUnserved() {
	// Only a request can show that a server without canaries works again.
	stillFailed := j.failure.cause == CausePrefill && j.counters.unsupported && !j.canariesCanRun()
	if stillFailed && j.watched-j.failure.at >= j.limits.Unanswered() {
		j.failure = failure{}
		j.gate.unserved = 0
	}

	unserved := j.gate.unserved
	if !j.suspectsUnserved() || unserved < j.limits.Prefill {
		return
	}
	if j.canariesCanRun() && !j.unservedConfirmed() {
		return
	}

	// No counter is behind this verdict, so it comes this early only with an idle processor. Many
	// short waits may only be impatient clients, unless another server is quick enough for them.
	work := j.gate.work
	isIdle := work.CPU == evidence.CPUIdle && !work.MayTakeLong
	certain := isIdle && (work.LongestWait >= j.limits.Prefill || !j.isLastServer())
	if !certain && unserved < workingFactor*j.limits.Prefill {
		return
	}
	j.fail(CausePrefill, fmt.Sprintf("requests got no output for %v, %s: "+
		"if they can take that long, raise --instance-stall-prefill", j.limits.Prefill, overPrompt))
}

// trackMissing notes whether the gate waits for requests that a reading does not show. An engine
// that hangs in its first step does not show them, and nor does one whose output gets lost.
func (j *Judge) trackMissing() {
	gate := &j.gate
	reading := j.counters.latest
	showsAll := !reading.Hidden && !reading.InStep
	missing := showsAll && gate.work.Waiting > int(requests(reading))
	if missing && !gate.missing {
		gate.missingSince = j.watched
	}
	gate.missing = missing
	copy(gate.recentlyWaiting[1:], gate.recentlyWaiting[:])
	gate.recentlyWaiting[0] = gate.work.Waiting

	// Only a canary would end this suspicion.
	lasts := missing && j.watched-gate.missingSince >= j.limits.Idle && !j.gaugesMayLag()
	noOutput := j.watched-gate.outputAt >= j.limits.Idle && gate.work.LongestWait >= j.limits.Idle
	if lasts && noOutput && j.canariesCanRun() {
		gate.lost = true
	}
}

// suspicion returns what gates should know about a server that has not failed.
func (j *Judge) suspicion() evidence.Suspicion {
	if !servesRequests(j.state) {
		return evidence.Suspicion{}
	}
	suspicion := evidence.Suspicion{
		HasCanary:  j.canariesCanRun(),
		Canaries:   j.canary.passes,
		PartlyIdle: j.counters.latest.Queued > 0 && j.hasIdleEngine(),
	}
	if j.unresponsive() {
		suspicion.Unresponsive = j.watched - j.missedProbeAt()
	}
	suspicion.Engine, suspicion.Stuck = j.stuckEngine()
	if j.gate.lost {
		suspicion.Stuck = max(suspicion.Stuck, j.limits.Idle)
	}

	// A canary's timeout says nothing if it may have waited behind a request that is being served. A
	// request that came after the timeout does not explain it.
	work := j.gate.work
	mayHaveQueued := !j.canary.gotError && j.canary.hiddenWork && work.Busy && work.CPU != evidence.CPUIdle
	if j.canary.failures > 0 && !mayHaveQueued {
		suspicion.Stuck = max(suspicion.Stuck, j.watched-j.canary.failingSince)
	}
	return suspicion
}
