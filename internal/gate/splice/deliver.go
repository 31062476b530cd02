// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"slices"

	"github.com/hastate/hastate/internal/gate/dialect"
)

const (
	// maxTracks limits how many tracks are recorded.
	maxTracks = 1024
	// bytesPerToken estimates the tokens of output that the server has not counted.
	bytesPerToken = 4
	// maxReusedHeld is the greatest capacity of server.held that is reused after a flush.
	maxReusedHeld = 8
)

var tooManyTracks = &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: "the response has too many tool calls"}

// flush delivers the held events.
func (s *Stream) flush() error { return s.flushFirst(len(s.server.held)) }

// flushFirst delivers the first count held events, and keeps the others.
func (s *Stream) flushFirst(count int) error {
	if count == 0 {
		return nil
	}
	server := &s.server
	held := server.held
	err := s.deliver(held[:count])

	// Start again with nothing held. A large array is freed, because Kept counts only its events.
	server.held = held[:0]
	if cap(held) > maxReusedHeld {
		server.held = nil
	}
	server.heldBytes = 0
	server.holdsOutput = false
	server.received = s.delivered
	server.tailEvents = max(0, server.tailEvents-count)
	server.tail.endsInsideToken = false
	server.tail.holdsWord = false

	// Hold the other events again. Clear the unused rest of the array, so that it does not keep
	// delivered events in memory.
	for _, remaining := range held[count:] {
		server.received.add(&remaining)
		server.hold(remaining)
	}
	clear(held[min(len(server.held), len(held)):])
	return err
}

// deliver records events and appends them to s.out.
func (s *Stream) deliver(events []event) error {
	// Held output may have megabytes, and growing to that in steps would allocate five times as much.
	size := 0
	for i := range events {
		size += len(events[i].head) + len(events[i].data) + len(events[i].tail)
	}
	s.out = slices.Grow(s.out, size)

	for i := range events {
		e := &events[i]
		s.countTokens(e)
		s.record(e)
		if err := s.checkContinuation(e); err != nil {
			return err
		}

		// The writer may put other events first, and change or drop this one.
		before, data := s.writer.Write(&e.Event, e.data)
		s.out = append(s.out, before...)
		if data == "" && e.hasOutput() {
			return ErrDiffers // the output belongs to a block that has ended
		}
		if data != "" {
			s.out = append(s.out, e.head...)
			s.out = append(s.out, data...)
			s.out = append(s.out, e.tail...)
		}

		s.noteDelivered(e)
	}
	return nil
}

// noteDelivered updates what is known about the client's stream after an event.
func (s *Stream) noteDelivered(e *event) {
	s.delivered.add(e)
	if e.hasOutput() {
		s.server.contributed = true
		if e.Open {
			s.outputEnded = false // the server may send more after its finish_reason
		}
	}
	s.outputEnded = s.outputEnded || e.Finish
	s.sentLastEvent = s.sentLastEvent || e.Done
}

// countTokens adds an event's tokens to the count of the client's output.
func (s *Stream) countTokens(e *event) {
	if len(e.Deltas) == 0 {
		return
	}
	// An event has at least one token. Under load it has more, which shows only if the server
	// reports its running total in e.Tokens.
	reportedTotal := s.server.prefilledTokens + e.Tokens
	count := max(1, reportedTotal-s.tokens)
	s.tokens += count

	if isBlank(e.Deltas[len(e.Deltas)-1].Text) {
		s.blankTokens += count
	} else {
		s.blankTokens = 0
	}
}

// record appends an event's deltas to their tracks. With too many tracks, it marks the event as
// opaque instead.
func (s *Stream) record(e *event) {
	if len(s.tracks) > maxTracks {
		e.Opaque = tooManyTracks
		return
	}
	for _, delta := range e.Deltas {
		if e.Tool && e.FromOllama {
			// Ollama sends a whole call in one event, which countTokens may take for one token.
			s.tokens += len(delta.Text) / bytesPerToken
		}
		if e.followed && (delta.IsCallName() || delta.IsArguments()) {
			s.recordCall(delta, e.data)
			continue
		}

		recorded := s.tracks[delta.Track]
		if recorded == nil {
			recorded = new(track)
			s.tracks[delta.Track] = recorded
		}
		_, _ = recorded.hash.WriteString(delta.Text) // it never fails
		recorded.length += len(delta.Text)
		if !s.released && isContinuable(delta.Track) {
			recorded.text = append(recorded.text, delta.Text...)
			s.recordedBytes += len(delta.Text)
		}
	}
}

// KeepAlive returns an event that shows the client that the response is still in progress.
func (s *Stream) KeepAlive() string {
	// The writer's keep-alive is an event that has to fit into the output. If the gate does not
	// know the output, or has closed it, use the API's generic keep-alive.
	outputClosed := s.Finished() && !s.uncounted
	if s.passThrough || outputClosed {
		return s.request.KeepAlive()
	}

	// The writer gets the client's text if all of that is recorded.
	prefix := dialect.Prefix{Partial: true}
	if !s.released && s.delivered.opaque == nil && !s.delivered.hasCalls {
		prefix = s.prefix()
	}
	return cmp.Or(s.writer.KeepAlive(prefix, s.firstEvent), s.request.KeepAlive())
}
