// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// acceptsEOF reports whether an orderly end of the server's HTTP response would be no failure now.
func (s *Stream) acceptsEOF() bool {
	if s.Finished() || s.passThrough {
		return true
	}

	// In unknown output, or interleaved output that is not split into choices, no event shows where
	// the output ends. The first server's EOF is then trusted, unless its latest event requires
	// another.
	endIsUnknown := (s.server.received.opaque != nil || s.request.Multiple) && s.choices == nil
	return endIsUnknown && !s.server.resumes && s.server.mayEnd
}

// End handles the end of a server's HTTP response. gotEOF is set if that ended in order, and not
// with an error. rest is what the server sent after its last terminated event.
//
// End returns the remaining events for the client. If complete is false, another server has to
// generate the rest of the output. If it is true and so is Uncounted, the caller must still send
// the events of Close.
func (s *Stream) End(rest []byte, gotEOF bool) (events []byte, complete bool) {
	s.out = s.out[:0]

	// The final event may lack only its terminator.
	if gotEOF && len(rest) > 0 {
		if final := s.terminateFinal(rest); final != nil {
			rest = nil
			// After an error, nothing more of this server is used. That matters only if output is
			// still missing, because the gate can write the closing events itself.
			err := s.receive(final)
			if err != nil && !s.outputEnded {
				return s.out, false
			}
		}
	}

	// Leave the output at a place from which the next server can continue.
	if !s.sentLastEvent {
		s.endChoices()
	}
	if !gotEOF || !s.acceptsEOF() {
		if err := s.completeToken(); err != nil {
			return s.out, false
		}
	}

	switch {
	case s.sentLastEvent:
		return s.out, true
	case s.passThrough:
		// The caller has forwarded all events itself, so none is left. They were not decoded, so
		// only the EOF can tell whether the server has sent everything.
		return nil, gotEOF
	case s.server.onlyCounts:
		// This server was asked only for the token count that the closing events need.
		s.out = append(s.out, s.Close(s.server.countEvent)...)
		return s.out, true
	case s.outputEnded || s.atLimit():
		// Only the closing events are missing. The gate writes them now, unless a server must first
		// count the input tokens for them.
		s.uncounted = s.writer.NeedsInputTokens(s.outputEnded)
		if !s.uncounted {
			s.out = append(s.out, s.Close(nil)...)
		}
		return s.out, true
	case gotEOF && s.acceptsEOF():
		// The server's EOF is trusted, so the client gets all that the server has sent.
		err := s.flush()
		return append(s.out, rest...), err == nil
	}
	return s.out, false
}

// terminateFinal adds the missing terminator to an event that ends the output or the stream. It
// returns nil for any other event. It may overwrite the end of rest.
func (s *Stream) terminateFinal(rest []byte) []byte {
	start, end := s.request.Data(rest)
	decoded := s.request.Decode(string(rest[start:end]))
	if !decoded.Done && !decoded.Finish {
		return nil
	}
	return append(rest[:end], s.request.Terminator()...)
}

// atLimit reports whether the stream is to be closed because the client has all the tokens that it
// can get.
func (s *Stream) atLimit() bool {
	if s.truncated {
		return true
	}

	// The gate closes a stream by its own token count only if it understands both the output and
	// the request.
	plainOutput := s.delivered.opaque == nil && !s.delivered.hasTool
	plainRequest := s.request.Unsupported == nil && s.request.ReplayOnly == nil
	// A replay is preferred, because it yields the server's own closing events.
	prefersReplay := !s.policy.Hold && s.replayable()
	return plainOutput && plainRequest && s.request.Exhausted(s.tokens) && !prefersReplay
}

// EndsIfFull takes the message with which a server has refused the request from Next, and reports
// whether the reason is that the output so far has filled the model's context. If so, it marks the
// output as truncated, and End then closes the response as one that has reached its limit.
func (s *Stream) EndsIfFull(message string) bool {
	if s.choices != nil {
		hasCurrentChoice := s.server.resumes && s.currentChoice >= 0
		return hasCurrentChoice && s.choices[s.currentChoice].EndsIfFull(message)
	}
	refusedContinuation := s.server.prefilledTokens > 0 && !s.server.contributed
	full := refusedContinuation && dialect.IsContextError(message)
	if full {
		s.truncated = true
	}
	return full
}

// Uncounted reports whether End left the stream open, because its usage needs the length of the
// input.
func (s *Stream) Uncounted() bool { return s.uncounted }

// CountOutput has the next server count the output tokens of an Uncounted stream. The stream's own
// count may be too low, because an event can have many tokens. At the limit, the count is known.
func (s *Stream) CountOutput(post prefill.Post) {
	hasText := !s.released && s.choices == nil
	reachedLimit := s.truncated || s.request.Exhausted(s.tokens)
	if !hasText || reachedLimit {
		return
	}
	counted := s.request.CountOutput(s.prefix(), s.support.Server, post)
	s.tokens = s.request.AtMost(max(s.tokens, counted))
}

// Close returns the closing events. counted is the response to the request's CountRequest, or nil.
func (s *Stream) Close(counted []byte) string {
	prefix := s.prefix()
	prefix.InputTokens = s.request.InputTokens(counted)
	return s.writer.Close(prefix, s.outputEnded)
}
