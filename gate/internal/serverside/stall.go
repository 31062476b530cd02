// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"cmp"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
)

const (
	// A request may have caused a stall if it came within causeBefore of the last progress, or
	// causeAfter later, as in a burst.
	causeBefore = 2 * time.Second
	causeAfter  = 250 * time.Millisecond
	// readingInterval is the default time between two readings of a server's counters.
	readingInterval = 500 * time.Millisecond
	// maxRecentCauses bounds how many such requests are named.
	maxRecentCauses = 128
	// ordinaryBlock is balance.OrdinaryStall for a front end, and ends before the default prefill timeout.
	ordinaryBlock = 110 * time.Second
	// admissionTime is how long an ordinary request takes from the gate to the engine.
	admissionTime = 50 * time.Millisecond
	// minLargeRequest is the size in bytes up to which each request is ordinary.
	minLargeRequest = 1 << 10
)

// causes are the requests that may have caused the current stall. None of them had any output when
// it began.
type causes struct {
	// since identifies the stall.
	since time.Time
	// recent came just before the stall. The largest is first.
	recent []*exchange.Attempt
	// admitted is the largest of those that the engine may have just admitted. It may be nil.
	admitted *exchange.Attempt
	// oldest is the one that a server without batching works on. It may be nil.
	oldest *exchange.Attempt
	// large is more than twice the size of any that the server has answered. It may be nil.
	large *exchange.Attempt
	// blocked is set while the front end responds to nothing. That may begin later than the stall,
	// and then more requests are recent.
	blocked bool
	// heldUpLeased is set once a request under the lease has waited in the stall.
	heldUpLeased bool
}

// waits is what the attempts at a server wait for.
type waits struct {
	// longest is the longest wait for output that can show a stall.
	longest time.Duration
	// lastOutput is the latest output of the streams that have had none for a while, or zero if
	// there is no such stream.
	lastOutput time.Time
	// leased is set if a request under the lease is among those that wait.
	leased bool
}

// silentStreams remembers waits.lastOutput after the streams have left.
type silentStreams struct {
	lastOutput time.Time
	// parts is Server.parts at that time. Further output of the engine makes lastOutput outdated.
	parts uint64
}

// counted reports whether a server's step counter moves whenever its engine works.
func (s InstanceStatus) counted() bool { return s.Steps > 0 && !s.Coarse }

// waitsOf returns what the attempts wait for. Leased ones count only in a pool: without one, the
// health checks alone decide when the role moves.
func (s *Server) waitsOf(running []*exchange.Attempt, status InstanceStatus, now time.Time) waits {
	var all waits
	for _, attempt := range running {
		info := &attempt.Request.Info
		since := attempt.WaitingSince()
		kind := attempt.Kind()
		counts := kind == attempts.Balanced || (kind == attempts.Leased && s.pooled.Load())
		if !info.NeedsEngine || since == 0 || !counts {
			continue
		}
		if info.SilentWhileItWorks() && !status.counted() {
			continue
		}
		began := waitBegan(attempt, since, now)
		waited := now.Sub(began)
		all.longest = max(all.longest, waited)
		all.leased = all.leased || kind == attempts.Leased

		fellSilent := attempt.Outputs() > 0 && waited >= balance.StallTime/2
		if fellSilent && began.After(all.lastOutput) {
			all.lastOutput = began
		}
	}
	return all
}

// waitBegan returns since when the server owes an attempt output. since is its WaitingSince. The
// time that a client needs for its upload does not count.
func waitBegan(attempt *exchange.Attempt, since int64, now time.Time) time.Time {
	began := time.Unix(0, since)
	uploaded := attempt.Request.Upload.LastProgress(now)
	if attempt.Outputs() == 0 && uploaded.After(began) {
		return uploaded
	}
	return began
}

// observeStall updates the stall detector, and reports whether the engine has stopped. The caller
// holds slots.mu.
func (s *Server) observeStall(now time.Time, status InstanceStatus, waiting waits) (stalled bool) {
	// The counters of a server that does not respond are outdated.
	busy := status.Running+status.Queued > 0 && status.Suspicion.Unresponsive == 0
	sure := status.counted() || (status.Steps > 0 && !waiting.lastOutput.IsZero())
	stalled = s.slots.stall.Observe(now, balance.Work{
		Steps:        status.Steps,
		Parts:        s.parts.Load() + status.Suspicion.Canaries,
		Busy:         busy,
		Still:        status.Still,
		Waited:       waiting.longest,
		Stuck:        status.Suspicion.Stuck,
		OneEngine:    status.Suspicion.Engine != "",
		Unresponsive: status.Suspicion.Unresponsive,
		NeedsTrial:   !status.Suspicion.HasCanary && s.Count().Load() == 0,
		Unsure:       !sure,
		Failed:       status.Failed,
	})

	if !waiting.lastOutput.IsZero() {
		s.slots.fellSilent = silentStreams{lastOutput: waiting.lastOutput, parts: s.parts.Load()}
	}
	if since := s.slots.stall.Since; since.IsZero() {
		s.slots.causes = causes{}
	} else if !since.Equal(s.slots.causes.since) {
		s.slots.causes = s.findCauses(now, since, status, waiting)
	} else if status.Suspicion.Unresponsive > 0 && !s.slots.causes.blocked {
		s.slots.causes.recent = s.findCauses(now, since, status, waiting).recent
	}
	s.slots.causes.blocked = status.Suspicion.Unresponsive > 0
	if stalled && waiting.leased {
		s.slots.causes.heldUpLeased = true
	}
	return stalled
}

// findCauses returns the requests that may have caused a stall that began at since. The caller
// holds slots.mu.
func (s *Server) findCauses(now, since time.Time, status InstanceStatus, waiting waits) causes {
	found := causes{since: since}

	// A server may have been working unseen until its front end stopped. With counters, that was
	// before their next reading, unless they lag: then it has responded for a while after since.
	lastWell := since
	earliest := since.Add(-causeBefore)
	unresponsive := status.Suspicion.Unresponsive
	respondedFor := now.Sub(since) - unresponsive
	countersLag := respondedFor > 2*readingInterval && s.wasBusy(since) // an idle server is read less often
	if status.counted() {
		earliest = earliest.Add(readingInterval)
	}
	switch {
	case unresponsive > 0 && status.counted() && !countersLag:
		lastWell = since.Add(readingInterval - causeAfter)

		// A stream that had output until then is more exact: its next event did not come.
		pace := s.slots.meter.Pace(now)
		nextEvent := waiting.lastOutput.Add(cmp.Or(pace.Event, pace.Latest, readingInterval))
		if since.Sub(waiting.lastOutput) < causeAfter && nextEvent.Before(lastWell) {
			lastWell = nextEvent
		}
	case unresponsive > 0 && respondedFor > 0:
		lastWell = now.Add(-unresponsive)
	}
	candidates := slices.DeleteFunc(s.runningAttempts(), func(attempt *exchange.Attempt) bool {
		latest := since.Add(causeAfter)
		if !status.counted() && attempt.Request.Length >= balance.MinLongPrompt && s.isLarge(attempt) {
			latest = since.Add(causeBefore) // the silence may have begun with the prompts of others
		}
		cameLater := attempt.SentAt().After(latest) && !cameAround(attempt, lastWell)
		return !attempt.Request.Info.NeedsEngine || attempt.Outputs() > 0 || cameLater
	})
	if len(candidates) == 0 {
		return found
	}
	found.oldest = oldestInLine(candidates)

	// Put the largest first, and of equal ones the latest.
	slices.SortFunc(candidates, func(a, b *exchange.Attempt) int {
		return cmp.Or(cmp.Compare(b.Request.Length, a.Request.Length), b.Began().Compare(a.Began()))
	})
	if largest := candidates[0]; s.isLarge(largest) {
		found.large = largest
	}

	for _, attempt := range candidates {
		if attempt.Began().After(earliest) && len(found.recent) < maxRecentCauses {
			found.recent = append(found.recent, attempt)
		}
	}

	from, to := s.lastStep(now, since, status, waiting)
	for _, attempt := range found.recent {
		if !attempt.Began().Before(from) && !attempt.Began().After(to) {
			found.admitted = attempt
			break
		}
	}
	return found
}

// isLarge reports whether a request has more than twice the size of any that the server has answered.
func (s *Server) isLarge(attempt *exchange.Attempt) bool {
	return attempt.Request.Length > max(minLargeRequest, 2*s.largestAnswered.Load())
}

// lastStep returns when a request must have come if the engine has admitted it with its last step,
// before a stall that began at since. The caller holds slots.mu.
func (s *Server) lastStep(now, since time.Time, status InstanceStatus, waiting waits) (from, to time.Time) {
	// The streams may have moved away before counters that lag have shown the stall.
	lastOutput := waiting.lastOutput
	silent := s.slots.fellSilent
	// If one engine hangs, later output is from the others.
	stillSilent := silent.parts == s.parts.Load() || status.Suspicion.Engine != ""
	if stillSilent && since.Sub(silent.lastOutput) < balance.StallTime {
		lastOutput = silent.lastOutput
	}

	// A stream shows when that step ended.
	if !lastOutput.IsZero() {
		step := cmp.Or(s.slots.meter.Pace(now).Event, causeBefore/2)
		return lastOutput.Add(-2*step - admissionTime), lastOutput
	}

	// The counters of a busy engine show that it had ended by since. An idle engine has made none.
	if status.counted() && s.wasBusy(since) {
		return time.Time{}, since
	}
	return time.Time{}, now
}

// wasBusy reports whether a running request came well before a time.
func (s *Server) wasBusy(at time.Time) bool {
	return slices.ContainsFunc(s.runningAttempts(), func(attempt *exchange.Attempt) bool {
		return attempt.Request.Info.NeedsEngine && attempt.Began().Before(at.Add(-causeAfter))
	})
}

// cameAround reports whether an attempt may have caused what began at a time.
func cameAround(attempt *exchange.Attempt, at time.Time) bool {
	return attempt.SentAt().After(at.Add(-causeBefore)) && !attempt.SentAt().After(at.Add(causeAfter))
}

// oldestInLine returns the request that a server would be working on if it took them in turn, or
// nil. Text does not count, because it is generated in batches.
func oldestInLine(candidates []*exchange.Attempt) (oldest *exchange.Attempt) {
	for _, attempt := range candidates {
		isOlder := oldest == nil || attempt.Began().Before(oldest.Began())
		if isOlder && !attempt.Request.Info.Generates {
			oldest = attempt
		}
	}
	return oldest
}

// describeStall adds to a report how its requests may be raced. The caller holds slots.mu.
func (s *Server) describeStall(report *balance.Report, status InstanceStatus, now time.Time) {
	found := &s.slots.causes
	report.Unsure = s.slots.stall.Unsure
	if s.slots.yielding.Load() {
		return // all requests have to leave
	}
	if report.Wrong && report.Unsure && !found.blocked {
		return // its errors explain why it has no output
	}
	if found.large != nil && !s.isLarge(found.large) {
		found.large = nil // another engine has answered a request of that size since
	}
	if found.large != nil && found.large.Request.Length >= balance.MinLongPrompt {
		report.LongPrompt = report.LongPrompt.With(found.large.Request.ID)
	}

	// The more that is known about the engine, the fewer requests need to stay with it.
	suspects := []*exchange.Attempt{found.large}
	if report.Unsure {
		suspects = append(suspects, found.oldest)
	}
	if now.Sub(found.since) < balance.OrdinaryStall {
		suspects = append(suspects, found.admitted)
	}
	if status.Suspicion.Unresponsive > 0 && now.Sub(found.since) < ordinaryBlock {
		// Any request can block a front end, for example with the URL of a video.
		suspects = append(suspects, found.recent...)
	}

	for _, attempt := range suspects {
		if attempt != nil {
			report.Causes = report.Causes.With(attempt.Request.ID)
		}
	}
}

// noteAnswered records the size of a request that has had its first output. One that has stalled
// the server does not make its size ordinary.
func (v *Visit) noteAnswered() {
	server := v.server
	if v.request.Length <= server.largestAnswered.Load() {
		return
	}
	server.slots.mu.Lock()
	defer server.slots.mu.Unlock()
	if server.slots.causes.large != v.attempt {
		server.largestAnswered.Store(max(server.largestAnswered.Load(), v.request.Length))
	}
}
