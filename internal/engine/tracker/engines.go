// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/preset"
)

// engine is one engine of a server that has several, whose sum would hide a hang.
type engine struct {
	latest evidence.Engine
	// idleAt is when it last made progress or had nothing to do.
	idleAt time.Duration
	stall  stall
}

// noteEngines records a reading of each engine. Only its own progress ends an engine's stall.
func (t *Tracker) noteEngines(reading preset.Progress) {
	if reading.Engines == nil {
		t.engines = nil
		return
	}

	current := map[string]*engine{}
	for name, counted := range *reading.Engines {
		known := t.engines[name]
		if known != nil && counted.Steps == known.latest.Steps && counted.Reading == known.latest.Reading {
			known.latest = counted
			current[name] = known
			continue
		}
		if known != nil {
			t.learnPatience(known.stall)
		}
		current[name] = &engine{latest: counted, idleAt: t.now}
	}
	t.engines = current
}

// checkEngines updates the stall of each engine. One that hangs in its first step shows no request,
// so a request that is missing from the counters may be on any of them.
func (t *Tracker) checkEngines() {
	for name, engine := range t.engines {
		hasCanary := t.canary.running && t.canary.engine == name
		mayHaveWork := engine.latest.Requests > 0 || hasCanary || t.missesRequests() || t.canary.missed > 0
		if !mayHaveWork || !t.countsSteps() {
			engine.idleAt = t.now
			engine.stall.expire(t.now)
			continue
		}

		waited := t.now - engine.idleAt
		if waited >= t.ejectLimit()/2 {
			engine.stall.noteWait(t.now, waited)
		}
		if waited >= t.ejectLimit() {
			engine.stall.ejected = true
			engine.stall.restart = engine.stall.length() >= t.cfg.Prefill
		}
	}
}

// stalledEngine returns the engine with the oldest stall for which matches is true, or "".
func (t *Tracker) stalledEngine(matches func(stall) bool) (name string, oldest stall) {
	for _, candidate := range slices.Sorted(maps.Keys(t.engines)) {
		found := t.engines[candidate].stall
		if found.since > 0 && matches(found) && (name == "" || found.since < oldest.since) {
			name, oldest = candidate, found
		}
	}
	return name, oldest
}

// ejectedEngine returns an engine whose stall ejects the server, or "".
func (t *Tracker) ejectedEngine() (string, stall) {
	return t.stalledEngine(func(s stall) bool { return s.ejected })
}

// engineToTest returns the engine that needs a canary most, or "".
func (t *Tracker) engineToTest() string {
	name, _ := t.stalledEngine(func(s stall) bool { return s.ejected || s.waitedAt == t.now })
	return name
}

// hasIdleEngine reports whether one of several engines has no requests, and has not stalled.
func (t *Tracker) hasIdleEngine() bool {
	for _, engine := range t.engines {
		if engine.latest.Requests == 0 && !engine.stall.ejected {
			return true
		}
	}
	return false
}
