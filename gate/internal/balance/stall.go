// SPDX-License-Identifier: Apache-2.0

package balance

import "time"

const (
	// StallTime is how long requests may get nothing before they get second attempts.
	StallTime = 5 * time.Second
	// OrdinaryStall is how long a request of ordinary size is assumed to be able to stall an
	// engine. That ends before the default decode timeout, so that the request moves as usual.
	OrdinaryStall = 25 * time.Second
	// MinLongPrompt is the size in bytes from which a healthy engine may need seconds for a prompt.
	MinLongPrompt = 16 << 10
	// stallMemory is how long a server that has recovered from a stall by itself gets twice that
	// stall's length instead.
	stallMemory = 10 * time.Minute
	// trialAfter is how long a server stays avoided without requests, if only a request can show
	// that it works.
	trialAfter = 10 * time.Second
	// confirmAfter is how long a stall must last to be more than a long request, if nothing else
	// tells them apart.
	confirmAfter = 30 * time.Second
)

// Work is what a server and its gate have seen of the engine.
type Work struct {
	// Steps is the engine's counter, or 0 if it has none.
	Steps uint64
	// Parts counts the parts of its responses that have output, and the canaries that have passed.
	Parts uint64
	// Busy is set if the engine reports requests.
	Busy bool
	// Still is then for how long none of its counters has changed.
	Still time.Duration
	// Waited is the longest time for which a request has had no output from it.
	Waited time.Duration
	// Stuck is evidence.Suspicion.Stuck.
	Stuck time.Duration
	// OneEngine is set if that is about one engine, while others may make steps.
	OneEngine bool
	// Unresponsive is evidence.Suspicion.Unresponsive.
	Unresponsive time.Duration
	// NeedsTrial is set if it has no requests, and only a request could show that it works.
	NeedsTrial bool
	// Unsure is set if nothing tells a stall from a request that takes long.
	Unsure bool
	// Failed is set if the server is down or has failed. Its requests then move anyway.
	Failed bool
}

// Stall detects an engine that has stopped. The caller synchronizes it.
type Stall struct {
	// Since is when the current stall began, or zero.
	Since time.Time
	// Unsure is Work.Unsure at the time that the stall was detected.
	Unsure bool
	// Confirmed is set once the stall is worth an operator's attention, and a spare.
	Confirmed bool

	steps uint64
	parts uint64
	// moved is when those last changed.
	moved time.Time
	// silence is the longest that a request has waited since then.
	silence time.Duration
	// silentFrom is when the first request that has waited long since then began to wait, or zero.
	// It dates the stall even if that request has left.
	silentFrom time.Time
	// waitedAt is when a request was last seen waiting.
	waitedAt time.Time
	// wasStuck is set if the last observation had Work.Stuck.
	wasStuck bool
	// onTrial is set while the server gets requests again, although the stall is not over.
	onTrial bool

	// patience replaces StallTime until forget.
	patience time.Duration
	forget   time.Time
}

// Observe reports whether the engine is stalled. It stays so until it works again, also without
// requests.
func (s *Stall) Observe(now time.Time, w Work) bool {
	s.checkRecovery(now, w)
	if w.Failed {
		return false
	}
	s.noteWait(now, w.Waited)

	// A first request may compile kernels, so the engine must have worked before.
	limit := s.limit(now)
	silence := min(now.Sub(s.moved), w.Waited)
	hasWorked := w.Steps > 0 || w.Parts > 0
	countersStand := !w.Busy || w.Still >= limit
	if !hasWorked || !countersStand {
		silence = 0
	}
	s.silence = max(s.silence, silence)

	noneWaits := now.Sub(s.waitedAt) >= trialAfter
	switch length := max(silence, w.Stuck); {
	case length >= limit:
		if s.Since.IsZero() {
			s.Since = s.onset(now.Add(-max(length, w.Unresponsive)))
			if !w.OneEngine && s.moved.After(s.Since) && w.Steps > 0 && w.Unresponsive == 0 {
				s.Since = s.moved // a suspicion may be older than the engine's last step
			}
			s.Unsure = w.Unsure
		}
		s.onTrial = false
		s.Confirmed = !s.Unsure || now.Sub(s.Since) >= confirmAfter
	case s.Since.IsZero():
	case now.Sub(s.Since) > stallMemory && noneWaits && w.Unresponsive == 0:
		s.end() // without requests or canaries, nothing would show that it works
	case s.Unsure && w.NeedsTrial && noneWaits:
		s.onTrial = true // it may only have been working for a client that has left
	}
	return !s.Since.IsZero() && !s.onTrial
}

// noteWait records how long a request has waited.
func (s *Stall) noteWait(now time.Time, waited time.Duration) {
	if now.Sub(s.waitedAt) >= trialAfter {
		s.silentFrom = time.Time{} // the engine may have been idle since
	}
	if waited > 0 {
		s.waitedAt = now
	}
	if silence := min(now.Sub(s.moved), waited); s.silentFrom.IsZero() && silence >= StallTime/5 {
		s.silentFrom = now.Add(-silence)
	}
}

// onset returns when a stall began, which was not later than latest.
func (s *Stall) onset(latest time.Time) time.Time {
	if !s.silentFrom.IsZero() && s.silentFrom.Before(latest) {
		return s.silentFrom
	}
	return latest
}

// checkRecovery ends the stall of an engine that works again or has failed. One that has recovered
// by itself gets more time from then on.
func (s *Stall) checkRecovery(now time.Time, w Work) {
	moved := w.Steps != s.steps || w.Parts != s.parts
	restarted := w.Failed || w.Steps < s.steps
	// The end of a suspicion does not outweigh a long silence that requests have seen, unless only a
	// request could show a recovery.
	cleared := s.wasStuck && (s.silence < s.limit(now) || w.NeedsTrial)
	recovered := w.Stuck == 0 && (moved || cleared)

	switch {
	case restarted:
		s.end()
	case recovered && (w.Steps == 0 || s.Unsure):
		// Each long silence teaches how long this server takes. The length of the stall does not,
		// because it includes the time without requests.
		s.learn(now, s.silence)
		s.end()
	case recovered && s.wasStuck && now.Sub(s.waitedAt) >= trialAfter:
		s.end() // no request saw it recover, so the suspicion may only have expired
	case recovered && !s.Since.IsZero():
		s.learn(now, now.Sub(s.Since))
		s.end()
	}

	s.wasStuck = w.Stuck > 0
	if moved || restarted {
		s.steps = w.Steps
		s.parts = w.Parts
		s.moved = now
		s.silentFrom = time.Time{}
		s.silence = 0
	}
}

// learn allows twice the length of a silence that has ended well. One that is short for this server
// changes nothing.
func (s *Stall) learn(now time.Time, length time.Duration) {
	limit := s.limit(now)
	if 2*length > StallTime && 4*length >= limit {
		s.patience = max(limit, 2*length)
		s.forget = now.Add(stallMemory)
	}
}

// limit returns how long a silence may last.
func (s *Stall) limit(now time.Time) time.Duration {
	if now.Before(s.forget) {
		return s.patience
	}
	return StallTime
}

func (s *Stall) end() {
	s.Since = time.Time{}
	s.Unsure = false
	s.Confirmed = false
	s.onTrial = false
}
