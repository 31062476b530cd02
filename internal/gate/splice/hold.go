// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"slices"

	"github.com/hastate/hastate/internal/gate/dialect"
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
	startedOver, mayHaveStartedOver := s.repeatsOpening()
	if startedOver {
		return errStartedOver
	}

	// Events also wait while the server may have started over, unless its output ends here.
	endsOutput := latest.Finish || latest.Done
	if s.mustHold(latest) || (mayHaveStartedOver && !endsOutput) {
		// Earlier output that only waits for a cut point may still be able to go.
		if latest.hasOutput() {
			return s.flushEndedTrack(latest)
		}
		return nil
	}

	// Only output that may still be continued has to stop at a cut point.
	if endsOutput || !latest.hasOutput() || s.outputEnded {
		return s.flush()
	}
	if s.mayEndAtStop(latest) {
		return s.flushBeforeLatest()
	}
	return s.flushToCut(len(s.server.held))
}

// mustHold reports whether an event must be held back even if the output is at a cut point. The
// caller has just added the event to s.server.received.
func (s *Stream) mustHold(e *event) bool {
	if e.Finish || e.Done || s.Finished() {
		return false
	}

	// An event without output waits for the next output, so that the client's stream ends where
	// another server can take over. Without Policy.Hold, it passes once no server could: the client
	// has output that cannot be resumed.
	if !e.hasOutput() {
		mayResume := s.delivered.opaque == nil && s.request.Unsupported == nil
		return s.policy.Hold || !s.delivered.hasOutput || mayResume
	}

	// Text that no server could continue for this request passes, or it would never be streamed.
	received := &s.server.received
	if s.request.NeverBuffersText() && !received.hasTool {
		return false
	}

	// Plain text that is to be streamed waits only for the next word, where that makes its
	// continuation exact.
	if s.streamsText() && e.lastDelta() != nil && !received.hasTool {
		if s.continuationObstacle(received) != nil || len(s.server.held) > maxTail {
			return false
		}
	}

	// Other output waits if the route asks for that, and if delivering it would leave the response
	// with neither a restart nor an exact continuation.
	mayHold := s.policy.Hold && !s.released
	return mayHold && !s.restartable(received) && (!s.continuesExactly(received) || s.buffersCall())
}

// buffersCall reports whether the server has begun a first tool call that Policy.MayStreamCall holds.
func (s *Stream) buffersCall() bool {
	allows := s.policy.MayStreamCall
	return s.discardsCall() && allows != nil && !allows(s.server.received.callOutput())
}

// streamsText reports whether the response's text is exempt from Policy.Hold.
func (s *Stream) streamsText() bool { return s.policy.StreamText && s.request.PlainText() }

// Unblocked returns the events for the client that SetSupport has freed: output that was held
// because it was not known to be continuable. Without this call, they would wait for the server's
// next output.
func (s *Stream) Unblocked() string {
	if s.server.resumes {
		return "" // a later server's support is set before it sends anything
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

// Buffered returns why text is being held back, or nil. It does not report what is held routinely:
// tool calls, and a last word that waits for a cut point.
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
	if converter := s.server.callConverter; converter != nil {
		kept += converter.Kept()
	}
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
	s.calls = nil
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

// Held returns how many of the current server's events the client does not have yet.
func (s *Stream) Held() int { return len(s.server.held) }
