// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/instance/evidence"
)

// Work returns what the health checks need to know about the server's requests.
func (s *Server) Work() evidence.Work {
	now := time.Now()
	work := evidence.Work{
		Output:      s.parts.Load(),
		Responses:   s.responses.Load(),
		GoodAnswers: s.goodAnswers.Load(),
		Abandoned:   s.abandoned.Load(),
		// Warming counts, so that a canary that waits behind it is not taken for a failure.
		Busy: s.warming.Busy(),
	}
	work.BadAnswers, work.LastFailed = s.badAnswers.read()
	running := s.runningAttempts()
	for _, attempt := range running {
		if !attempt.Request.Info.SkipsEngine {
			addAttempt(&work, attempt, now)
		}
	}

	status := s.status()
	var stall balance.Report
	s.slots.mu.Lock()
	work.TokenTime = s.slots.meter.Pace(now).Latest
	work.Avoided = s.observeStall(now, status, waits{})
	work.Stalled = s.slots.stall.Confirmed
	heldUpLeased := s.slots.causes.heldUpLeased
	if work.Stalled {
		s.describeStall(&stall, status, now)
	}
	s.slots.mu.Unlock()

	work.ShouldYield = work.Stalled && heldUpLeased && canYield(running, stall)
	return work
}

// addAttempt adds a running attempt to work.
func addAttempt(work *evidence.Work, attempt *exchange.Attempt, now time.Time) {
	request := attempt.Request
	work.Requests++

	if request.Info.NeedsEngine {
		work.Busy = true
		if since := attempt.WaitingSince(); since != 0 {
			work.Waiting++
			work.LongestWait = max(work.LongestWait, now.Sub(waitBegan(attempt, since, now)))
			if isOld(attempt, now) {
				work.Old++
			}
			work.MayTakeLong = work.MayTakeLong || attempt.MayTakeLong
			work.Pooled = work.Pooled || attempt.Kind() == attempts.Balanced
		}
	}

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

// isOld reports whether the server has had an attempt's whole request for balance.StallTime.
func isOld(attempt *exchange.Attempt, now time.Time) bool {
	uploaded := attempt.Request.Upload.LastProgress(now)
	return min(now.Sub(attempt.SentAt()), now.Sub(uploaded)) >= balance.StallTime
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

// canYield reports whether a stalled server can give up the role of primary without losing a
// request under its lease, or passing on one that may be the cause.
func canYield(running []*exchange.Attempt, report balance.Report) bool {
	for _, attempt := range running {
		if attempt.Kind() != attempts.Leased || attempt.Request.Info.SkipsEngine {
			continue
		}
		if report.Unsure || !movesWithLease(attempt) || report.Causes.Has(attempt.Request.ID) {
			return false
		}
	}
	return true
}

// noteStatus counts what the status of a response shows about the server.
func (v *Visit) noteStatus(status int) {
	info := &v.request.Info
	if status < http.StatusInternalServerError {
		v.server.responses.Add(1)
	}
	if !info.NeedsEngine {
		return
	}

	// A front end rejects a request at once, even if its engine hangs. One that took long was work.
	rejected := status/100 == 4 && status != http.StatusRequestTimeout && status != http.StatusTooManyRequests
	switch {
	case rejected && time.Since(v.attempt.Began()) >= time.Second:
		v.server.parts.Add(1)
	case status < http.StatusMultipleChoices && !info.Generates:
		v.server.badAnswers.addGood(v.attempt.Began()) // generated text is judged as it passes
	case status == http.StatusInternalServerError && !v.badInput:
		v.noteError()
	}
}

// noteAbandoned counts a request whose client has left before the response, if a slow server may be
// the reason.
func (v *Visit) noteAbandoned() {
	if v.request.Info.SilentWhileItWorks() && time.Since(v.attempt.Began()) >= balance.StallTime {
		v.server.abandoned.Add(1)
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
	v.outputs = outputs
	v.server.parts.Add(1)
}
