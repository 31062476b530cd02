// SPDX-License-Identifier: Apache-2.0

package balance

import "time"

const (
	// stallTime is how long an engine may stand still with requests before they get spare attempts.
	// A server that has recovered from a stall by itself gets twice that stall's length, for
	// stallMemory.
	stallTime, stallMemory = 5 * time.Second, 10 * time.Minute
)

// Work is what a server and its gate have seen of the engine.
type Work struct {
	// Steps is the engine's counter, or 0 if it has none.
	Steps uint64
	// Parts counts the parts of its responses.
	Parts uint64
	// Busy is set if the engine reports requests, and Still is then for how long none of its
	// counters has changed.
	Busy  bool
	Still time.Duration
	// Waited is the longest time for which a request has had nothing from it.
	Waited time.Duration
}

// Stall detects an engine that has stopped. The caller synchronizes it.
type Stall struct {
	steps uint64
	parts uint64
	// moved is when those last changed.
	moved time.Time
	// since is when the current stall began, or zero.
	since time.Time
	// patience replaces stallTime until forget.
	patience time.Duration
	forget   time.Time
}

// Observe reports whether the engine is stalled. It stays so until it works again, also without
// requests.
func (s *Stall) Observe(now time.Time, w Work) bool {
	if w.Steps != s.steps || w.Parts != s.parts {
		if !s.since.IsZero() && w.Steps >= s.steps { // it was not restarted
			s.patience = 2 * now.Sub(s.since)
			s.forget = now.Add(stallMemory)
		}
		s.steps = w.Steps
		s.parts = w.Parts
		s.moved = now
		s.since = time.Time{}
	}
	limit := stallTime
	if now.Before(s.forget) {
		limit = s.patience
	}
	switch still := min(now.Sub(s.moved), w.Waited); {
	case s.since.IsZero() && w.Steps > 0 && still >= limit && (!w.Busy || w.Still >= limit):
		s.since = now.Add(-still)
	case now.Sub(s.since) > stallMemory: // without requests or canaries, nothing would show that it works
		s.since = time.Time{}
	}
	return !s.since.IsZero()
}
