// SPDX-License-Identifier: Apache-2.0

package simulation

import "time"

// noteDisturbance records it if the server does not work while it has a request. It needs mu.
func (e *engine) noteDisturbance(q *sequence) {
	if q.id != noJob && !q.disturbed && !e.works() {
		q.disturbed = true
		e.run.change(func() { e.run.results[q.id].disturbed++ })
	}
}

// noteUnflushed needs mu.
func (e *engine) noteUnflushed(q *sequence) {
	if time.Now().After(e.endedAt) {
		e.unflushed = nil
	}
	e.unflushed = append(e.unflushed, q)
	e.endedAt = time.Now()
}

// noteSeat records when a job gets a seat, and whether that is so late that gates may be racing it. It
// needs mu.
func (e *engine) noteSeat(q *sequence) {
	e.run.change(func() {
		job := &e.run.results[q.id]
		job.seatedAt = [2]time.Time{job.seatedAt[1], time.Now()}
		serverWasMissing := q.arrived.Sub(e.run.reducedAt) <= maxNeglect+e.run.engine.lag
		displaced := job.runs > 0 || job.disturbed > 0 || serverWasMissing
		untilFirstToken := (promptSteps+1)*e.run.engine.step + e.run.roundTrip(q.id)
		if q.stream && displaced && time.Since(q.arrived)+untilFirstToken >= stallNotice {
			job.leftLongQueue = time.Now()
		}
	})
}

// noteLostQueueRace allows for the loser of such a race, if both attempts got their seats before a gate
// could have had a token of either. It needs mu.
func (e *engine) noteLostQueueRace(q *sequence) {
	untilCanceled := (promptSteps+1)*e.run.engine.step + e.run.roundTrip(q.id) + sampleInterval
	e.run.change(func() {
		job := &e.run.results[q.id]
		bothJustBegan := time.Since(job.seatedAt[0]) <= untilCanceled
		if bothJustBegan && !q.disturbed && time.Since(job.leftLongQueue) <= untilCanceled {
			job.leftLongQueue = time.Time{}
			job.queueRaces++
		}
	})
}

// noteEvictedToolCall allows for the buffered part of a tool call that could not have ended before
// its spare had to give up the GPU. It needs mu.
func (e *engine) noteEvictedToolCall(q *sequence) {
	step := e.run.engine.step
	buffered := min(time.Duration(q.toolCall-q.left)*step, q.computed)
	if e.draining && e.gpuWanted && buffered > 0 && time.Duration(q.left)*step > drainTimeout {
		e.run.change(func() { e.run.results[q.id].unavoidable += buffered })
	}
}

// noteCrash counts a server that a job has brought down.
func (r *run) noteCrash(id int) {
	hidesRestart := func(o outage) time.Duration { return tcpRecovery(o) - r.engine.restart }
	unseen := r.down(r.sites[r.clientOf(id).site], hidesRestart)
	r.change(func() {
		r.results[id].crashed++
		if unseen {
			r.results[id].crashedUnseen++
		}
	})
}
