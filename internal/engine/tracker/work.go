// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

// ConversationTime is how long after its last answer a conversation counts as live. Our own requests
// must not displace it from a cache.
const ConversationTime = 10 * time.Minute

// clients is when the gate last saw each kind of event. 0 means never.
type clients struct {
	// requestAt is when the server last had a request, and idleAt when it last had none.
	requestAt time.Duration
	idleAt    time.Duration
	// unansweredAt is when it last had a request without output.
	unansweredAt time.Duration
	// outputAt is when a client last got output.
	outputAt time.Duration
	// textAt is when one last got a good text, whose prompt the server may have cached.
	textAt time.Duration
	// jobAt is when one last started a job, or asked for one.
	jobAt time.Duration
	// refusedAt is when the server last turned one away as too many.
	refusedAt time.Duration
	// badAnswerAt is when one last got an error, or an answer that a broken server would give.
	badAnswerAt time.Duration
	// shunnedAt is since when it has only turned requests away or failed them.
	shunnedAt time.Duration
}

// Work records what the gate sees of the server's requests.
func (t *Tracker) Work(now time.Time, work evidence.Work) {
	t.Pass(now)
	if work.Outdone.InRun {
		work.BadAnswers += suspiciousRun - 1
	}
	previous := t.work
	if !t.hasGate {
		previous = work // the first counts may be of earlier processes
	}
	t.work = work
	t.hasGate = true

	if work.Requests > 0 || work.Busy {
		t.clients.requestAt = t.now
	} else {
		t.clients.idleAt = t.now
	}
	if work.Unanswered > 0 || work.Movable > 0 {
		t.clients.unansweredAt = t.now
	}
	t.noteResponses(previous, work)
	t.checkBlocked()
	t.checkPace(previous.TokenTime)
	t.evaluate()
}

// noteResponses records what clients have got between two reports.
func (t *Tracker) noteResponses(previous, work evidence.Work) {
	t.learnWait(work.LongestAnswered)
	if work.Responses != previous.Responses {
		t.noteResponse()
	}
	if work.Refusals != previous.Refusals {
		t.clients.refusedAt = t.now
	}
	if work.Output != previous.Output {
		t.learnWait(t.withoutProgress(previous.ToolPause))
		t.clients.outputAt = t.now
		t.noteResponse()
		t.noteSuccess()
	}
	if work.GoodAnswers != previous.GoodAnswers {
		t.clients.textAt = t.now
	}
	if work.Jobs != previous.Jobs {
		t.clients.jobAt = t.now
	}
	if work.BadAnswers > 0 && work.BadAnswers != previous.BadAnswers {
		t.clients.badAnswerAt = t.now
	}
	if work.BadAnswers < suspiciousRun {
		t.samples.testedRun = false
	}
	if !t.refusesOrFails(shunTime) || work.Output != previous.Output {
		t.clients.shunnedAt = 0
	} else if t.clients.shunnedAt == 0 {
		t.clients.shunnedAt = t.now
	}
}

// hasClientWork reports whether the gate or the counters show a request that may need the engine.
func (t *Tracker) hasClientWork() bool {
	return t.work.Busy || t.work.Unanswered > 0 || t.work.Movable > 0 || t.shownClients() > 0
}

// mayRunJob reports whether the server may be working on a job that no open request shows.
func (t *Tracker) mayRunJob() bool {
	return !t.countsSteps() && t.within(t.clients.jobAt, t.cfg.Prefill)
}

// protectsCache reports whether our own requests could displace a live conversation, and nothing is
// worth that.
func (t *Tracker) protectsCache() bool {
	return t.cfg.SmallCache && t.within(t.clients.textAt, ConversationTime) && t.work.BadAnswers < suspiciousRun
}

// Served reports whether a client has had output from this process.
func (t *Tracker) Served() bool { return t.clients.outputAt > 0 }
