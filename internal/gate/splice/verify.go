// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"bytes"
	"errors"
	"slices"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

const (
	// maxOpening is how many bytes at the start of the text repeatsOpening compares.
	maxOpening = 48
	// minOpening is the shortest opening that it compares. A shorter one may recur by chance.
	minOpening = 8
)

var errStartedOver = errors.New("the next model server started a new response instead of continuing")

// reconcile removes the output that the client already has from a later server's event. It returns
// an error if the event does not fit that output.
func (s *Stream) reconcile(e *event) error {
	if err := s.dropRepeated(e); err != nil {
		return err
	}

	// What is left of the event is new to the client.
	movesOn := e.hasOutput() || e.Finish || e.Done
	switch {
	case movesOn && s.awaitsRepeat():
		return ErrDiffers // the server has left out some of the client's output
	case s.outputEnded && len(e.Deltas) > 0:
		return ErrDiffers // its output is longer than the client's, which is complete
	case e.Opaque != nil && !jsonscan.Valid(e.data):
		return ErrDiffers // the writer cannot adapt an event that is not JSON
	case e.ReplayOnly != nil && s.server.prefilledBytes > 0:
		return ErrDiffers // the server was asked to continue, but is one that cannot
	case e.Done && !e.Finish && !s.Finished():
		return errors.New("the next model server ended the stream without a known finish_reason")
	}
	return nil
}

// dropRepeated removes the repeated text from an event's deltas and data. It returns ErrDiffers
// once a track has been repeated to its full length with other text.
func (s *Stream) dropRepeated(e *event) error {
	remaining := e.Deltas[:0]
	for _, delta := range e.Deltas {
		recorded := s.tracks[delta.Track]
		switch {
		case delta.Track == dialect.Reasoning && s.server.restarting:
			delta.Text = s.restartedReasoning(delta.Text)
			e.data = delta.ReplaceText(e.data, delta.Text)
		case recorded != nil && recorded.toRepeat > 0:
			// The client has the start of this delta. The hashes are compared after the last byte.
			length := min(recorded.toRepeat, len(delta.Text))
			_, _ = recorded.repeatedHash.WriteString(delta.Text[:length]) // it never fails
			recorded.toRepeat -= length
			if recorded.toRepeat == 0 && recorded.repeatedHash.Sum64() != recorded.wantSum {
				return ErrDiffers
			}
			delta.Text = delta.Text[length:]
			e.data = delta.ReplaceText(e.data, delta.Text)
		}
		if delta.Text != "" {
			remaining = append(remaining, delta)
		}
	}
	e.Deltas = remaining
	return nil
}

// awaitsRepeat reports whether the server has yet to repeat some of the client's output.
func (s *Stream) awaitsRepeat() bool {
	for _, recorded := range s.tracks {
		if recorded.toRepeat > 0 {
			return true
		}
	}
	return false
}

// restartedReasoning returns what the client gets for a piece of reasoning from a server that has
// started over. That is nothing while the new reasoning equals the old.
func (s *Stream) restartedReasoning(piece string) string {
	if s.released {
		// The old reasoning is no longer there to compare.
		s.server.restarting = false
		return piece
	}

	// Compare the piece with the part of the old reasoning that the server has not repeated yet.
	reasoning := s.tracks[dialect.Reasoning].text
	old := reasoning[min(s.reasoningFrom, len(reasoning)):]
	expected := old[s.server.repeatedBytes:]
	overlap := min(len(expected), len(piece))

	// If it differs, the client gets all of the new reasoning as a new paragraph.
	if string(expected[:overlap]) != piece[:overlap] {
		const separator = "\n\n"
		s.server.restarting = false
		s.continued = true
		s.reasoningFrom = len(reasoning) + len(separator)
		return separator + string(old[:s.server.repeatedBytes]) + piece
	}

	// If it goes past the end of the old reasoning, the client gets the rest.
	if overlap < len(piece) {
		s.server.restarting = false
		return piece[overlap:]
	}

	// The whole piece is a repetition. It still counts as a token of this server's output.
	s.server.repeatedBytes += overlap
	s.tokens++
	return ""
}

// repeatsOpening detects a server that has started a new response instead of continuing, which can
// happen if no probe has verified it. repeats is set if its held text begins with the opening words
// of the client's text. mayRepeat is set if it matches so far, but may be too short to tell.
func (s *Stream) repeatsOpening() (repeats, mayRepeat bool) {
	// Check only a server that was asked to continue text, until the client has text from it.
	text := s.tracks[dialect.Text].text
	prefilled := s.server.prefilledBytes
	if prefilled == 0 || s.released || len(text) > prefilled {
		return false, false
	}
	// A probed server is known to continue, and a plain prompt has no template to prevent it.
	if s.support.Server != prefill.Unknown || s.request.HasPrompt() {
		return false, false
	}
	// A match proves nothing if the opening is short, or the model repeats it anyway.
	opening := bytes.TrimSpace(text[:min(prefilled, maxOpening)])
	if len(opening) < minOpening || bytes.Contains(text[1:], opening[:minOpening]) {
		return false, false
	}

	start := bytes.ToLower(bytes.TrimSpace(s.server.heldText()))
	opening = bytes.ToLower(opening)
	return bytes.HasPrefix(start, opening), bytes.HasPrefix(opening, start)
}

// heldText returns the text of the held events, without their other output.
func (s *server) heldText() []byte {
	var text []byte
	for _, held := range s.held {
		for _, delta := range held.Deltas {
			if delta.Track == dialect.Text {
				text = append(text, delta.Text...)
			}
		}
	}
	return text
}

// checkContinuation looks for signs that a server did not continue the text. The event must have
// been recorded. A probe cannot replace this check, because a rendered prompt says nothing about
// the server's output parser or grammar.
func (s *Stream) checkContinuation(e *event) error {
	prefilled := s.server.prefilledBytes
	continuesText := prefilled > 0 || s.server.pastReasoning
	if !continuesText || s.released {
		return nil
	}

	text := s.tracks[dialect.Text].text
	if slices.ContainsFunc(e.Deltas, isReasoning) {
		return errStartedOver // a server that continues the text is past its reasoning
	}
	// A server searches only its own output for stop strings, so it misses one that began in its
	// input. That happens only if more than maxTail events had no cut point.
	if s.request.StopSpans(text, prefilled) {
		return errors.New("the response was cut inside a stop string")
	}

	// The remaining checks need output that has ended by itself, and not at the token limit.
	if !e.Finish || e.Truncated || s.request.Exhausted(s.tokens) {
		return nil
	}
	if s.owesTool && !s.server.received.hasTool {
		return errors.New("the next model server did not repeat the interrupted tool call")
	}
	if s.request.JSON && opensJSON(text[:prefilled]) && !jsonscan.ValidBytes(text) {
		return errors.New("the next model server did not continue the JSON value")
	}
	return nil
}

func isReasoning(delta dialect.Delta) bool { return delta.Track == dialect.Reasoning }

// opensJSON reports whether text begins like a JSON object or array.
func opensJSON(text []byte) bool { return bytes.IndexAny(bytes.TrimSpace(text), "{[") == 0 }
