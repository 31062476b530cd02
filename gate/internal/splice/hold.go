// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"slices"

	"github.com/hastate/hastate/gate/internal/dialect"
)

const (
	// maxKept limits the bytes of recorded output and held events together.
	maxKept = 16 << 20
	// eventOverhead is about how many bytes a decoded event needs besides its text.
	eventOverhead = 256
)

// hold appends an event to the held ones.
func (s *server) hold(e event) {
	s.held = append(s.held, e)
	s.heldBytes += len(e.head) + len(e.data) + len(e.tail)
	s.holdsOutput = s.holdsOutput || e.hasOutput()
}

// flushReady delivers the held events that need not wait, now that latest has joined them.
func (s *Stream) flushReady(latest *event) error {
	repeats, mayRepeat := s.repeatsOpening()
	if repeats {
		return errStartedOver
	}

	// Until it is clear that the server has not started over, only the end of its output may pass.
	endsOutput := latest.Finish || latest.Done
	if s.mustHold(latest) || (mayRepeat && !endsOutput) {
		if latest.hasOutput() {
			return s.flushEndedTrack(latest)
		}
		return nil
	}

	// Only output that may still be continued has to stop at a cut point.
	if endsOutput || !latest.hasOutput() || s.finished {
		return s.flush()
	}
	return s.flushToCut(len(s.server.held))
}

// mustHold reports whether an event has to wait for more than a cut point. s.server.received must
// end with that event.
func (s *Stream) mustHold(e *event) bool {
	if e.Finish || e.Done || s.Finished() {
		return false
	}

	// An event without output waits, unless the response can no longer be resumed anyway.
	if !e.hasOutput() {
		mayResume := s.delivered.opaque == nil && s.request.Unsupported == nil
		return s.policy.Hold || !s.delivered.hasOutput || mayResume
	}

	// Output waits if the route asks for that, and the response could not survive its delivery.
	received := &s.server.received
	if s.request.NeverBuffersText() && !received.hasTool {
		return false
	}
	mayHold := s.policy.Hold && !s.released
	return mayHold && !s.restartable(received) && !s.continuesExactly(received)
}

// Unblocked returns the held output that can be continued after all, now that SetSupport was
// called. Otherwise it would wait for the server's next output.
func (s *Stream) Unblocked() string {
	if s.server.resumes {
		return ""
	}
	if s.choices != nil {
		return s.unblockChoices()
	}

	// Decide again for each held event, as if it had just arrived.
	held := s.server.held
	ready := 0
	s.server.received = s.delivered
	for i := range held {
		s.server.received.add(&held[i])
		if held[i].hasOutput() && !s.mustHold(&held[i]) {
			ready = i + 1
		}
	}
	if ready == 0 {
		return ""
	}

	s.out = s.out[:0]
	_ = s.flushToCut(ready) // it fails only for a later server
	return string(s.out)
}

// Buffered returns why text is being held back, or nil. It does not report tool calls, which always
// are, or a last word that waits for a cut point.
func (s *Stream) Buffered() *dialect.Obstacle {
	server := &s.server
	buffersText := server.holdsOutput &&
		!server.received.hasTool &&
		slices.ContainsFunc(server.held[server.tailEvents:], hasOutput)
	if buffersText {
		return s.continuationObstacle(&server.received)
	}
	return s.firstChoiceObstacle((*Stream).Buffered)
}

// Kept returns how many bytes are recorded or held.
func (s *Stream) Kept() int {
	kept := s.recordedBytes + s.server.heldBytes + eventOverhead*len(s.server.held)
	for _, choice := range s.choices {
		kept += choice.Kept()
	}
	return kept
}

// Release gives up continuation to free memory. The next Receive returns the held output.
func (s *Stream) Release() { s.release("the response is too long to buffer") }

// release drops the recorded text, and makes reason the obstacle to continuation.
func (s *Stream) release(reason string) {
	obstacle := &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: reason}
	s.released = true
	s.recordedBytes = 0
	s.delivered.replayOnly = obstacle

	// The hashes still allow a replay, with two exceptions: events that pass through are not
	// hashed, and the closing events of the Responses API need the text.
	if s.passThrough || s.request.Dialect == dialect.Responses {
		s.delivered.hasOutput = true
		s.delivered.opaque = obstacle
	}

	for _, recorded := range s.tracks {
		recorded.text = nil
	}
	for _, choice := range s.choices {
		choice.release(reason)
	}
}
