// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// Whole reports whether the response is complete if the server now ends it cleanly.
func (s *Stream) Whole() bool {
	if s.Finished() || s.passThrough {
		return true
	}
	// The end of unknown or interleaved output cannot be recognized. The first server's clean end
	// is then trusted, unless its latest event requires another.
	endIsUnknown := s.server.received.opaque != nil || s.request.Multiple
	return endIsUnknown && s.server.mayEnd && !s.server.resumes && s.choices == nil
}

// End handles the end of a server's stream, which is clean if HTTP marked it as complete. rest is
// its incomplete event. It returns the remaining events for the client, and whether they complete
// the output. If they do and Uncounted is true, the events of Close must follow.
func (s *Stream) End(rest []byte, clean bool) (events []byte, complete bool) {
	s.out = s.out[:0]

	// The final event may lack only its terminator.
	if clean && len(rest) > 0 {
		if final := s.terminateFinal(rest); final != nil {
			rest = nil
			err := s.receive(final)
			if err != nil && !s.finished {
				return s.out, false
			}
		}
	}

	// Leave the output at a place from which the next server can continue.
	if !s.done {
		s.endChoices()
	}
	if !clean || !s.Whole() {
		if err := s.completeToken(); err != nil {
			return s.out, false
		}
	}

	switch {
	case s.done:
		return s.out, true
	case s.passThrough:
		return nil, clean
	case s.server.onlyCounts:
		s.out = append(s.out, s.Close(s.server.countEvent)...)
		return s.out, true
	case s.finished || s.atLimit():
		// Only the closing events are missing, and the gate can write those.
		s.uncounted = s.writer.NeedsInputTokens(s.finished)
		if !s.uncounted {
			s.out = append(s.out, s.Close(nil)...)
		}
		return s.out, true
	case clean && s.Whole():
		err := s.flush()
		return append(s.out, rest...), err == nil
	}
	return s.out, false
}

// terminateFinal returns an incomplete event with its terminator added if it ends the output or the
// stream, and otherwise nil. It may overwrite the end of rest.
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
	plainOutput := s.delivered.opaque == nil && !s.delivered.hasTool
	plainRequest := s.request.Unsupported == nil && s.request.ReplayOnly == nil
	// A replay is preferred, because it yields the server's own closing events.
	prefersReplay := !s.policy.Hold && s.replayable()
	return plainOutput && plainRequest && s.request.Exhausted(s.tokens) && !prefersReplay
}

// EndsIfFull takes a server's refusal of the request from Next. If the output has filled the
// context, it returns true, and End then closes the response as one that has reached its limit.
func (s *Stream) EndsIfFull(message string) bool {
	if s.choices != nil {
		hasCurrentChoice := s.server.resumes && s.currentChoice >= 0
		return hasCurrentChoice && s.choices[s.currentChoice].EndsIfFull(message)
	}
	full := s.server.prefilledTokens > 0 && !s.server.contributed && dialect.IsContextError(message)
	if full {
		s.truncated = true
	}
	return full
}

// Uncounted reports whether End left the stream open, because its usage needs the length of the
// input.
func (s *Stream) Uncounted() bool { return s.uncounted }

// CountOutput has the next server count the output of an Uncounted stream, whose events may have
// had many tokens.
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
	return s.writer.Close(prefix, s.finished)
}
