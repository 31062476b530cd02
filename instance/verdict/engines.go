// SPDX-License-Identifier: Apache-2.0

package verdict

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/instance/evidence"
)

// stuckIntervals is after how many intervals an engine that has work and makes no step is stuck.
const stuckIntervals = 10

// lagIntervals is how many more it gets if the gauges may only lag. A growing load looks like that
// beside a hung engine too.
const lagIntervals = 3

// engineState tracks one engine of a server that has several, whose sum would hide a hang. Times
// are those of Judge.watched.
type engineState struct {
	// latest is the latest reading.
	latest evidence.Engine
	// since is when the engine last made progress or had nothing to do.
	since time.Duration
	// movedAt is when it last made progress.
	movedAt time.Duration
	// stuck is set once it has had work for a while without a step, until it makes one. Its
	// requests move away, so it cannot be cleared by having none.
	stuck bool
	// suspectUntil is how long it stays stuck at least, unless it makes a step.
	suspectUntil time.Duration
}

// checkEngines records a reading of each engine, which began at askedAt. engines may be nil.
func (j *Judge) checkEngines(askedAt time.Duration, engines *evidence.Engines) {
	// If the gate has found a stall, or a canary gets no answer, any engine may be the cause. The work
	// of one does not clear the others.
	alreadyStuck, _ := j.stuckEngine()
	canaryWaits := alreadyStuck == "" && j.canary.running && !j.canary.sentBesideWork
	gateSawStall := alreadyStuck == "" && j.gate.newlyAvoided
	j.gate.newlyAvoided = false

	stuckTime := stuckIntervals * j.limits.Interval
	waitsLong := j.gate.work.LongestWait >= stuckTime
	oldestIsMissing := j.trackOldest(stuckTime)
	oldOneIsMissing := j.trackOld() || oldestIsMissing

	previous := j.engineStates()
	j.engines = nil
	if engines == nil || !servesRequests(j.state) {
		return
	}

	current := map[string]engineState{}
	j.engines = &current
	for name, reading := range *engines {
		engine, known := previous[name]
		moved := !known || reading.Steps != engine.latest.Steps || reading.Reading != engine.latest.Reading
		engine.latest = reading
		switch {
		case moved:
			engine.movedAt = j.watched
		case oldOneIsMissing && alreadyStuck == "" && askedAt-engine.movedAt >= stuckTime:
			engine.since = min(engine.since, askedAt-stuckTime)
		}
		still := askedAt - engine.since

		// An engine that hangs in its first step shows no requests, but the gate misses them.
		owesStep := reading.Requests > 0 || canaryWaits || gateSawStall
		hasWork := owesStep || j.gate.missing
		mayYetShow := j.gaugesMayLag() && still < stuckTime+lagIntervals*j.limits.Interval
		certainlyHasWork := owesStep || (waitsLong && !mayYetShow)

		// An old server lets canaries reach the engine only after the request on it has left.
		if j.engineHoldsRequest(engine) {
			engine.suspectUntil = j.watched + j.limits.Prefill/2
		}
		hasEvidence := j.engineHangs(engine) || j.watched < engine.suspectUntil
		givenUp := engine.stuck && still >= j.limits.Prefill && !hasEvidence
		switch {
		case moved || givenUp || (!hasWork && !engine.stuck):
			engine.since = j.watched
			engine.stuck = false
		case gateSawStall, certainlyHasWork && still >= stuckTime:
			engine.stuck = true
		}
		current[name] = engine
	}
}

// gaugesMayLag reports whether the counters show as many requests as the gate has waited for at a
// recent reading. While the load grows, gauges that lag miss requests all the time, but not the same.
func (j *Judge) gaugesMayLag() bool {
	return int(requests(j.counters.latest)) >= slices.Min(j.gate.recentlyWaiting[:])
}

// trackOldest reports whether two readings have shown no request at all, after one had waited for
// minWait. Gauges that lag can hide a missing request behind others that have ended, but not then.
// A single such reading may only have overtaken the response.
func (j *Judge) trackOldest(minWait time.Duration) bool {
	gate := &j.gate
	overdue := gate.work.LongestWait - minWait
	if !gate.missing || requests(j.counters.latest) > 0 || overdue < 0 {
		return false
	}
	again := j.watched-gate.oldestMissedAt <= overdue+j.limits.Interval
	gate.oldestMissedAt = j.watched
	return again
}

// trackOld is trackOldest for a server whose other engines are never all idle. It reports whether the
// last two readings have shown fewer requests than are old and still waiting.
func (j *Judge) trackOld() bool {
	gate := &j.gate
	shown := int(requests(j.counters.latest))
	mostShown := max(shown, gate.previouslyShown)
	fewestOld := min(gate.work.Old, gate.previouslyOld)
	gate.previouslyShown = shown
	gate.previouslyOld = gate.work.Old
	return gate.missing && mostShown < fewestOld
}

// engineHangs reports whether more than the gate's count of requests speaks against a stuck engine.
func (j *Judge) engineHangs(engine engineState) bool {
	// An early canary may have waited behind a long prompt, and an old server may send no later one
	// to this engine.
	if engine.latest.Requests > 0 || j.canary.missedAt > engine.since+j.limits.Prefill/2 {
		return true
	}
	// Such a prompt gets as long as in a server that may be working on it.
	return j.engineHoldsRequest(engine) && j.counters.readAt-engine.since >= workingFactor*j.limits.Prefill
}

// engineHoldsRequest reports whether a stuck engine seems to have an old request that is missing from
// the counters. An old server then sends all canaries to its other engines, which have fewer requests.
func (j *Judge) engineHoldsRequest(engine engineState) bool {
	waited := j.gate.work.LongestWait
	if !j.gate.missing || waited < j.limits.Prefill/2 {
		return false
	}
	if j.canary.missedAt > engine.since {
		return true
	}

	// Without a missed canary, one request must have waited all along, and be on no other engine.
	waitedAllAlong := j.watched-waited <= engine.since+j.limits.Idle
	return waitedAllAlong && requests(j.counters.latest) == 0
}

// stuckEngine returns the engine that has been stuck the longest and for how long, or "" and 0.
func (j *Judge) stuckEngine() (name string, still time.Duration) {
	for _, candidate := range slices.Sorted(maps.Keys(j.engineStates())) {
		engine := j.engineStates()[candidate]
		if length := j.counters.readAt - engine.since; engine.stuck && length > still {
			name = candidate
			still = length
		}
	}
	return name, still
}

// engineFailure returns why one engine makes the server FAILED, or "". The other engines' work does
// not end that, as it does any other failure.
func (j *Judge) engineFailure() string {
	name, still := j.stuckEngine()
	if name == "" || still < j.limits.Prefill || !j.engineHangs(j.engineStates()[name]) {
		return ""
	}
	return fmt.Sprintf("engine %s made no progress for %v, %s", name, still.Truncate(j.limits.Prefill), overPrompt)
}

// hasIdleEngine reports whether one of several engines has no requests, and is not stuck.
func (j *Judge) hasIdleEngine() bool {
	for _, engine := range j.engineStates() {
		if engine.latest.Requests == 0 && !engine.stuck {
			return true
		}
	}
	return false
}

// engineStates returns the engines by name. It is nil unless the server has several.
func (j *Judge) engineStates() map[string]engineState {
	if j.engines == nil {
		return nil
	}
	return *j.engines
}
