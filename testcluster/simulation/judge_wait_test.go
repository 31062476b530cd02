// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

const (
	// suspectWindow is how long before a stall a request may have arrived to be its possible cause,
	// plus the age of the gauges.
	suspectWindow = 2 * s
	// lastingQueue is how long a queue must last to be more than a wait for the next step.
	lastingQueue = 3 * healthInterval
	// largeFactor is how many times larger than all answered requests a much larger one is.
	largeFactor = 4
	// suspectHold is how long gates may keep a possible cause of ordinary size from the last server
	// that works, if the front end of its own server responds.
	suspectHold = 30 * s
	// quarantine is how long they may keep any other possible cause from it after the restart.
	quarantine = 2 * time.Minute
)

// tcpRecovery is how long after an outage TCP may still deliver nothing: it doubles its timeouts,
// and a connection from an old address shows that it is dead only by its silence.
func tcpRecovery(o outage) time.Duration {
	if o.kind == newAddress {
		return 15 * s
	}
	return o.length + s
}

// servable reports whether a client can reach a healthy server. If model is not nil, that must have
// a seat for it. In a rollout each conversation belongs to one version, so both need a seat.
func (r *run) servable(c client, model *string) bool {
	byVersion := map[string]bool{}
	for _, e := range r.engines {
		e.change(func() {
			if e.serves() {
				byVersion[e.version] = byVersion[e.version] || model == nil || e.hasSeat(*model)
			}
		})
	}
	return !r.down(r.sites[c.site], tcpRecovery) &&
		len(byVersion) > 0 &&
		!slices.Contains(slices.Collect(maps.Values(byVersion)), false)
}

// justLost reports whether a host was lost within a time.
func (r *run) justLost(within time.Duration) bool {
	return slices.ContainsFunc(r.faults, func(f fault) bool {
		return f.kind == hangHost && r.now() >= f.at && r.now() < f.at+within
	})
}

// justCrashed reports whether a fault has crashed a server within a time.
func (r *run) justCrashed(within time.Duration) bool {
	return slices.ContainsFunc(r.faults, func(f fault) bool {
		return f.kind == crash && r.now() >= f.at && r.now() < f.at+within
	})
}

// justReturned reports whether a lost host has come back within a time.
func (r *run) justReturned(within time.Duration) bool {
	return slices.ContainsFunc(r.faults, func(f fault) bool {
		back := f.at + f.length
		return f.kind == hangHost && r.now() >= back && r.now() < back+within
	})
}

// whereabouts is what the servers are doing with a job.
type whereabouts struct {
	// working is set if a server runs it or will get to it.
	working bool
	// seated is set if a server that works runs it now.
	seated bool
	// revealsSeats is sequence.revealsSeats.
	revealsSeats bool
	// troubled is set if it is on a server that is stalled, wrong or unreachable.
	troubled bool
	// stopped is set if it is on a server that it should leave.
	stopped bool
	// awaitsVerdict is set if gates cannot tell that server from one that works on it.
	awaitsVerdict bool
	// keptUntil is until when gates may keep it from the last server that works.
	keptUntil time.Time
}

// locate adds what the server is doing with a request to the whereabouts of its job. It needs mu.
func (e *engine) locate(q *sequence, at *whereabouts) {
	e.noteDisturbance(q)
	troubled := e.unreachable || e.stall.holds(q) || e.defect.kind != ""
	at.troubled = at.troubled || troubled
	at.seated = at.seated || !troubled && slices.Contains(e.running, q)

	at.revealsSeats = at.revealsSeats || q.revealsSeats
	hadOutput := !q.outputAt.IsZero()
	switch {
	case e.unreachable:
		at.stopped = true
		return
	case !e.stall.holds(q):
		at.working = true
		return
	case !e.stall.hangs() && !hadOutput: // the stall ends by itself, and only streams must move
		at.working = true
		return
	}
	at.stopped = true
	if hadOutput {
		return
	}

	// Nothing tells a request without output from the cause of the stall if it is much larger than
	// the others, or if it came just before the stall became visible.
	hasCounters := e.run.engine.kind == vllmServer
	lastProgress := e.stall.began
	lag := e.run.engine.lag
	if !hasCounters { // only output shows progress
		lastProgress = e.outputAt
		lag = 0
	}
	visibleAt := slices.MaxFunc([]time.Time{lastProgress, q.busySince}, time.Time.Compare)
	uncertainty := healthInterval + lag
	if !hasCounters && e.stall.frontEnd != nil {
		uncertainty = 3 * healthInterval // a probe is answered, the next is due, and a status follows
	}
	cameAround := func(at time.Time) bool {
		return q.arrived.After(at.Add(-suspectWindow-lag)) && q.arrived.Before(at.Add(uncertainty))
	}
	// Probes show when a front end has stopped, also without counters.
	justBefore := cameAround(visibleAt) || e.stall.frontEnd != nil && cameAround(e.stall.began)
	large := q.size > largeFactor*e.largestAnswered
	suspect := justBefore || large || !hasCounters && e.isFirstInLine(q)

	if suspect && !at.keptUntil.IsZero() { // it has had its second attempt, and that server has stalled too
		at.awaitsVerdict = true
	}
	if !hasCounters && (suspect || !q.stream && !q.vector) {
		at.awaitsVerdict = true
	}
	switch {
	case !suspect:
	case hasCounters && !large && e.stall.frontEnd == nil:
		at.keptUntil = visibleAt.Add(suspectHold)
	default:
		at.keptUntil = time.Now().Add(quarantine)
	}
}

// isFirstInLine reports whether a server that embeds or transcribes one request at a time would be
// working on this one. It needs mu.
func (e *engine) isFirstInLine(q *sequence) bool {
	takesTurns := func(q *sequence) bool { return q.vector || e.run.engine.kind == speechServer }
	isEarlier := func(other *sequence) bool { return takesTurns(other) && other.arrived.Before(q.arrived) }
	return takesTurns(q) && !slices.ContainsFunc(e.requests, isEarlier)
}

// sampleWaits measures for how long requests are on no working server while one could start them.
func (r *run) sampleWaits() {
	jobs := make([]whereabouts, len(r.jobs))
	for _, e := range r.engines {
		e.change(func() {
			e.sampleQueue()
			if slices.ContainsFunc(e.requests, e.stall.holds) {
				e.stall.heldFor += sampleInterval
			}
			for _, q := range e.requests {
				if q.id != noJob {
					e.locate(q, &jobs[q.id])
				}
			}
		})
	}
	anyUp := r.countServers(func(e *engine) bool { return e.http != nil }) > 0
	anyReachable := r.countServers(func(e *engine) bool { return e.http != nil && !e.unreachable }) > 0
	verifying := r.countServers(func(e *engine) bool { return time.Since(e.asked) < s }) > 0
	serving := r.countServers((*engine).serves)
	regular := r.engines[:len(r.engines)-r.spares.count]
	missing := r.countServers(func(e *engine) bool {
		isExpected := slices.Contains(regular, e) || !e.stall.began.IsZero()
		return isExpected && !e.works()
	})
	oneServes := serving == 1
	free := make([]bool, len(r.clients))
	for i, c := range r.clients {
		free[i] = r.servable(c, &r.jobs[c.jobs[0]].model)
	}

	r.checkAbandoned(jobs)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.sampleUnavoidable(jobs, free, serving > 0)
	if !anyUp && !r.blackout {
		r.blackout = true
		r.blackoutAt = r.now()
	}
	r.cutOff = r.cutOff || !anyReachable
	if missing > 0 {
		r.reducedAt = time.Now()
	}
	for id, at := range jobs {
		w := &r.results[id]
		if at.keptUntil.After(w.keptUntil) {
			w.keptUntil = at.keptUntil
		}
		if r.justLost(sampleInterval) {
			w.neglected = 0 // it may have been on its way to that host
		}
		switch {
		case !w.pending || at.working || !free[r.jobs[id].client]:
			w.neglected = 0
			w.stuck = 0
		case verifying && r.jobs[id].stream && w.runs > 0: // its gate is checking the prompt of its continuation
		case at.awaitsVerdict || oneServes && time.Now().Before(w.keptUntil):
			// The time that gates have to notice the stall passes meanwhile.
			w.stuck = min(w.stuck+sampleInterval, maxStuck-maxNeglect)
		case at.stopped, w.blockedChecks > 0 && w.runs > 0:
			w.stuck += sampleInterval
			w.longestStuck = max(w.longestStuck, w.stuck)
		default:
			w.neglected += sampleInterval
			w.longest = max(w.longest, w.neglected)
		}
	}
}

// checkAbandoned looks for servers that work for clients that have left.
func (r *run) checkAbandoned(jobs []whereabouts) {
	for id, at := range jobs {
		if !at.seated || r.hasOutages(id) {
			continue
		}
		var job result
		r.change(func() { job = r.results[id] })
		gone := r.now() - job.lastEnded
		if !job.pending && job.disturbed == 0 && gone > sampleInterval+2*r.roundTrip(id) {
			r.observe("ran after its client had left", id, "for %v", gone)
		}
	}
}

// roundTrip is that between a job's client and the servers.
func (sc *scenario) roundTrip(id int) time.Duration { return 2 * sc.sites[sc.clientOf(id).site].delay }

// sampleQueue notes when a queue has shown the server's number of seats. It needs mu.
func (e *engine) sampleQueue() {
	if len(e.waiting) == 0 || e.hasSeat(baseModel) {
		e.queuedFor = 0
		return
	}
	e.queuedFor += sampleInterval
	if e.queuedFor > lastingQueue {
		e.run.change(func() { e.run.seatsShown = cmp.Or(e.run.seatsShown, e.run.now()) })
	}
}

// seatsKnown reports whether gates can know how many seats a server has.
func (r *run) seatsKnown() (known bool) {
	r.change(func() { known = r.seatsShown > 0 && r.now() >= r.seatsShown+r.engine.lag })
	return known || r.engine.declared
}

// mayMissLeastLoaded reports whether a job stays with its cached prompt, or has a gate that learns
// of other gates' requests only from polls.
func (sc *scenario) mayMissLeastLoaded(id int) bool {
	usesOtherGate := func(c client) bool { return c.site != sc.clientOf(id).site }
	return sc.jobs[id].conversation > 0 || slices.ContainsFunc(sc.clients, usesOtherGate)
}

// application is a key at one gate. Applications share the servers equally.
type application struct {
	key  string
	site int
}

func (c client) application() application { return application{c.key, c.site} }

// sampleUnavoidable adds to the waits that no gate can remove. free says for each client whether it
// can reach a free seat. It needs mu.
func (r *run) sampleUnavoidable(jobs []whereabouts, free []bool, anyServes bool) {
	seated := map[application][]int{}
	taken := 0
	for id, at := range jobs {
		if at.seated {
			owner := r.clientOf(id).application()
			seated[owner] = append(seated[owner], id)
			taken++
		}
	}

	healthy := r.healthy()
	for id, at := range jobs {
		job := &r.results[id]
		if !job.pending {
			continue
		}
		c := r.clientOf(id)
		crowdedOut := !at.seated && !free[r.jobs[id].client]
		job.metFullPool = job.metFullPool || crowdedOut && !at.working
		own := seated[c.application()]
		ahead := 0
		for _, other := range own {
			if r.jobs[other].priority <= r.jobs[id].priority {
				ahead++
			}
		}
		hasItsShare := len(seated) > 1 && ahead >= taken/len(seated)
		keptBehindLesser := anyServes && !at.working && ahead < len(own)
		switch {
		case r.down(r.sites[c.site], tcpRecovery):
		case at.troubled || !at.seated && time.Now().Before(job.keptUntil): // other rules limit this
		case at.revealsSeats && !at.seated && !crowdedOut && r.mayMissLeastLoaded(id):
		case crowdedOut && !healthy && !keptBehindLesser: // the twin has the seats of the requests that it has lost
		case crowdedOut && hasItsShare: // what one application gains by its turn, another loses
			r.lastTurn = len(r.tokens)
		default:
			continue
		}
		job.unavoidable += sampleInterval
	}
}
