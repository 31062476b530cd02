// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/exchange"
)

const (
	// oldAfter is after how long even gauges that lag show a request.
	oldAfter = 5 * time.Second
	// heldUpAfter is after how long a request under the lease is worth a new primary, if the server has
	// stalled.
	heldUpAfter = time.Second
)

// Work returns what the health checks need to know about the server's requests.
func (s *Server) Work() evidence.Work {
	now := time.Now()
	work := evidence.Work{
		Output:      s.parts.Load(),
		Responses:   s.responses.Load(),
		GoodAnswers: s.goodAnswers.Load(),
		Jobs:        s.jobs.Load(),
		Refusals:    s.refusals.Load(),

		LongestAnswered: time.Duration(s.longestAnswered.Load()),
		// Warming counts, so that a canary that waits behind it is not taken for a failure.
		Busy: s.warming.Busy(),
	}

	running := s.runningAttempts()
	for _, attempt := range running {
		if attempt.Request.Info.SkipsEngine {
			continue
		}
		addAttempt(&work, attempt, now)
		if waitsForEngine(attempt) {
			addWait(&work, attempt, now)
		}
	}

	status := s.status()
	s.crashes.noteStatus(status)
	s.known.addTo(&work, status, now)
	s.badAnswers.follow(status, s.leaseEpoch())
	s.badAnswers.addTo(&work, now)
	work.BadModel = s.loadedAs(work.BadModel)
	work.AwaitsLoad = s.awaitsLoad()
	work.Stalled = status.stalled()
	work.ShouldYield = work.LongestWait >= heldUpAfter && s.canYield(running, now)

	s.slots.mu.Lock()
	defer s.slots.mu.Unlock()
	if status.Failed {
		s.slots.meter = balance.Meter{} // the next process has its own speed
	}
	pace := s.slots.meter.Pace(now)
	work.TokenTime = pace.Latest
	work.Slowdown = s.slowdown(pace)
	return work
}

// addAttempt adds a running attempt to work.
func addAttempt(work *evidence.Work, attempt *exchange.Attempt, now time.Time) {
	request := attempt.Request
	work.Requests++
	work.Busy = work.Busy || request.Info.NeedsEngine

	// The response to a request that is not known to be inference has begun with its headers.
	answered := attempt.Outputs() > 0 || (!request.Info.NeedsEngine && request.Answered.Load())
	if answered {
		return
	}
	age := max(now.Sub(attempt.Began()), time.Nanosecond) // 0 would mean that there is none
	if movesWithLease(attempt) {
		work.Movable = max(work.Movable, age)
	} else {
		work.Unanswered = max(work.Unanswered, age)
	}
}

// waitsForEngine reports whether the server owes an attempt output. Once a response has begun that is
// no generated text, such as a stream of events, it may be quiet for any time.
func waitsForEngine(attempt *exchange.Attempt) bool {
	request := attempt.Request
	mayBeQuiet := !request.Info.Generates && request.Answered.Load()
	return request.Info.NeedsEngine && !mayBeQuiet && attempt.WaitingSince() != 0
}

// addWait adds the wait of an attempt to work.
func addWait(work *evidence.Work, attempt *exchange.Attempt, now time.Time) {
	info := &attempt.Request.Info
	waited := waitOf(attempt, now)
	work.LongestWait = max(work.LongestWait, waited)

	uploaded := attempt.Request.Upload.LastProgress(now)
	if min(now.Sub(attempt.SentAt()), now.Sub(uploaded)) >= oldAfter {
		work.Old++
	}

	switch {
	case attempt.Outputs() > 0 && info.HasTools: // the server may be holding a tool call back
		work.ToolPause = max(work.ToolPause, waited)
	case attempt.Outputs() > 0 && info.Streams:
		work.StreamPause = max(work.StreamPause, waited)
	case info.Generates:
		work.TextWait = max(work.TextWait, waited)
	}
}

// waitOf returns for how long the server has owed an attempt output. The time that a client needs for
// its upload does not count.
func waitOf(attempt *exchange.Attempt, now time.Time) time.Duration {
	since := attempt.WaitingSince()
	if since == 0 {
		return 0
	}
	waited := now.Sub(time.Unix(0, since))
	if attempt.Outputs() == 0 {
		waited = min(waited, now.Sub(attempt.Request.Upload.LastProgress(now)))
	}
	return waited
}

// movesWithLease reports whether the next primary would take over an attempt.
func movesWithLease(attempt *exchange.Attempt) bool {
	request := attempt.Request
	if attempt.Kind() != attempts.Leased {
		return false
	}
	if !request.FromGate() {
		dryRun := exchange.Event{Event: attempts.LeaseEnded, DryRun: true}
		return request.Owner.Handle(attempt, dryRun) == attempts.Move
	}

	// The client's gate decides. A member says what it would do, but an application gate says only
	// when it has run out of tries.
	resumes := request.Resume != resume.Off && request.Resume != resume.Never
	repeatable := request.Trusted() || (resumes && request.Info.Repeatable && !request.Info.Pinned)
	return request.From.Resends && repeatable && (request.Info.Generates || !request.Answered.Load())
}

// canYield reports whether requests wait under the server's lease, and the role of primary can move
// without losing one, passing on one that may be the cause of a stall, or killing the server.
func (s *Server) canYield(running []*exchange.Attempt, now time.Time) bool {
	status := s.status()
	heldUp := false
	for _, attempt := range running {
		if attempt.Kind() != attempts.Leased || attempt.Request.Info.SkipsEngine {
			continue
		}
		if s.mayBeCause(attempt, status) || !movesWithLease(attempt) {
			return false
		}
		heldUp = heldUp || waitOf(attempt, now) >= heldUpAfter
	}
	return heldUp && s.SurvivesDemotion
}

// noteStatus counts what the status of a response shows about the server.
func (v *Visit) noteStatus(status int) {
	info := &v.request.Info
	if status < http.StatusInternalServerError {
		v.server.responses.Add(1)
	}
	if !info.NeedsEngine {
		if !info.SkipsEngine && status < http.StatusMultipleChoices {
			v.server.jobs.Add(1)
		}
		return
	}

	// A front end rejects a request at once, even if its engine hangs. One that took long was work.
	rejected := status/100 == 4 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests
	switch {
	case rejected && time.Since(v.attempt.Began()) >= time.Second:
		v.server.parts.Add(1)
	case status == http.StatusTooManyRequests, status == http.StatusServiceUnavailable:
		v.server.refusals.Add(1)
	case status == http.StatusNotFound && info.Generates: // its model's files may be gone
		v.server.badAnswers.addWrong(v.attempt.Began(), info.ModelName, false)
	}
}

// noteOutput counts the output that an attempt has had since the last call.
func (v *Visit) noteOutput() {
	outputs := v.attempt.Outputs()
	if outputs == v.outputs || v.request.Info.RendersOnly { // a hung server still renders prompts
		return
	}
	if v.outputs == 0 {
		v.noteAnswered()
	}
	v.crash.lastOutput = time.Now()
	if v.isConfined() {
		v.noteConfinedOutput()
	}
	v.outputs = outputs
	v.server.parts.Add(1)
}
