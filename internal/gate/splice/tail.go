// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// The next server tokenizes the output again. It arrives at the first server's tokens if the text
// ends where a token ended, and not in white space, which tokenizers split by what follows. So
// events wait until the output has reached such a place: a cut point. See
// contributing/adr/0020-continue-from-text.md.

const (
	// maxTail is how many events with output wait for a cut point at most.
	maxTail = 16
	// tailContext is how many bytes before a place decide whether it is a cut point.
	tailContext = dialect.MaxStopStart
	// noCut is the cut of an event without a cut point.
	noCut = -1
)

// tail follows the end of the text or reasoning that a server has sent.
type tail struct {
	// track names the track of the latest delta.
	track string
	// recent is the end of that track, up to tailContext bytes.
	recent string
	// tokenEnds are the distances in characters from the end of recent to the ends of later tokens.
	tokenEnds []int
	// holdsWord is set if an event with more than white space waits for a cut point.
	holdsWord bool
	// endsInsideToken is set if the client's output ends inside a token. The first held output
	// completes that token.
	endsInsideToken bool
}

// lastDelta returns the text or reasoning with which an event ends, or nil.
func (e *event) lastDelta() *dialect.Delta {
	if len(e.Deltas) == 0 || e.Tool {
		return nil
	}
	last := &e.Deltas[len(e.Deltas)-1]
	if !isContinuable(last.Track) {
		return nil
	}
	return last
}

// endsAtCut reports whether an event ends at a cut point, or with output that needs none.
func (e *event) endsAtCut() bool {
	last := e.lastDelta()
	return last == nil || e.cut == len(last.Text)
}

func (s *Stream) isVLLM() bool { return s.support.Server == prefill.VLLM || s.policy.VLLM }

// lag returns how many characters the current server's events are behind the tokens that it has
// generated. If a request has stop strings, vLLM withholds the length of the longest, minus one. So
// a token ends that many characters after the end of each event.
func (s *Stream) lag() int {
	if !s.isVLLM() {
		return 0
	}
	if converter := s.server.converter; converter != nil && converter.Reasoning != "" {
		return s.server.stopLag // a request for the rest of the reasoning has its own stop strings
	}
	return s.request.StopLag
}

// findCut returns the offset of the last cut point in the latest event's last delta, or noCut. It
// also advances the server's tail past that delta.
func (s *Stream) findCut(latest *event) int {
	delta := latest.lastDelta()
	if delta == nil {
		return noCut
	}
	if s.released || s.neverContinues(&s.server.received) {
		return len(delta.Text) // output that will not be continued need not wait
	}

	// Append the delta to the recent text of its track. On another track than the previous delta's,
	// start from what the client has.
	tail := &s.server.tail
	if tail.track != delta.Track {
		delivered := s.tracks[delta.Track].text
		tail.track = delta.Track
		tail.recent = string(delivered[max(0, len(delivered)-tailContext):])
		tail.tokenEnds = nil
	}
	text := tail.recent + delta.Text
	tail.recent = text[max(0, len(text)-tailContext):]

	if lag := s.lag(); lag != 0 {
		return s.findCutWithLag(text, delta.Text, lag)
	}
	return s.findCutAtEnd(text, delta.Text)
}

// findCutAtEnd is findCut for a server whose events end where tokens end, so that only the end of
// an event can be a cut point. text is the track's recent text, and ends with the event's piece.
func (s *Stream) findCutAtEnd(text, piece string) int {
	if isBlank(piece) {
		return noCut
	}

	// The event waits if it ends in the start of a stop string, or in unsafe white space. The
	// latter applies only if no word waits yet, so that such space delays at most one word.
	tail := &s.server.tail
	waitsForSpace := !tail.holdsWord && s.endsInUnsafeSpace(text)
	if waitsForSpace || s.request.SplitsStop(text) {
		tail.holdsWord = true
		return noCut
	}
	return len(piece)
}

// endsInUnsafeSpace reports whether text ends in white space that the next server may read as other
// tokens.
func (s *Stream) endsInUnsafeSpace(text string) bool {
	spaces := len(text) - len(trimTrailingSpace(text))
	if spaces == 1 {
		// One space is the end of a token, but a template may drop it.
		return s.support.Text && !s.keepsSpace()
	}
	return spaces > 1 // two may be one token or two
}

// findCutWithLag is findCut for a server whose events are lag characters behind its tokens, so that
// a cut point can be anywhere in an event. text is the track's recent text, and ends with the
// event's piece.
func (s *Stream) findCutWithLag(text, piece string, lag int) int {
	// Test the place before each character of the piece, and the place after the last.
	start := len(text) - len(piece)
	cut := noCut
	characters := 0
	for offset := range piece {
		if s.isCutPoint(text[:start+offset], piece[offset:], characters) {
			cut = offset
		}
		characters++
	}
	if s.isCutPoint(text, "", characters) {
		cut = len(piece)
	}

	// Make the known token ends relative to the end of this event, and forget those that it has
	// passed. The event shows that another token ends lag characters later.
	tail := &s.server.tail
	for i := range tail.tokenEnds {
		tail.tokenEnds[i] -= characters
	}
	tail.tokenEnds = slices.DeleteFunc(tail.tokenEnds, func(distance int) bool { return distance < 0 })
	tail.tokenEnds = append(tail.tokenEnds, lag)
	return cut
}

// isCutPoint reports whether the place between two texts is a cut point. distance is how many
// characters of the latest delta precede it.
func (s *Stream) isCutPoint(before, after string, distance int) bool {
	endsToken := slices.Contains(s.server.tail.tokenEnds, distance) || endsWord(before, after)
	if !endsToken || before == "" {
		return false
	}
	endsInSpace := trimTrailingSpace(before) != before
	return !endsInSpace && !s.request.SplitsStop(before)
}

// endsWord reports whether every common tokenizer ends a token between two texts. It serves where
// no event has shown the end of a token, as at the start of a response.
func endsWord(before, after string) bool {
	last, _ := utf8.DecodeLastRuneInString(before)
	next, _ := utf8.DecodeRuneInString(after)
	if next == ' ' {
		return true
	}
	// An apostrophe or an underscore may be part of the word.
	separates := unicode.IsSpace(next) || (unicode.IsPunct(next) && !strings.ContainsRune("'’_", next))
	return unicode.IsLetter(last) && separates
}

// flushToCut delivers those of the first count held events that precede the last cut point among
// them. Events are delivered unchanged, so one with a cut point inside it stays held.
func (s *Stream) flushToCut(count int) error {
	held := s.server.held[:count]
	ready := 0       // how many events can be delivered
	waiting := 0     // how many events with output follow those
	afterOutput := 0 // the index after the previous event with output

	// endsInsideToken is whether the client's output will end inside a token after the delivery.
	endsInsideToken := s.server.tail.endsInsideToken
	for i := range held {
		e := &held[i]
		if !e.hasOutput() {
			continue
		}
		switch {
		case e.endsAtCut():
			ready = i + 1
			waiting = 0
			endsInsideToken = false
		case e.cut != noCut:
			// The output before this event can go. If the server is lost, completeToken delivers
			// this one up to its cut point.
			ready = afterOutput
			waiting = 1
			// If the cut point is not at the event's start, a token may span that start. It is
			// split if the output before it goes now, or has gone with a split token.
			deliversOutput := afterOutput > 0
			endsInsideToken = e.cut > 0 && (deliversOutput || endsInsideToken)
		default:
			waiting++
		}
		afterOutput = i + 1
	}

	// Deliver everything if no output waits, or if too much does.
	if waiting == 0 || waiting > maxTail {
		ready = count
		endsInsideToken = false
	}

	err := s.flushFirst(ready)
	s.server.tail.endsInsideToken = endsInsideToken
	s.server.tailEvents = count - ready
	return err
}

// mayEndAtStop reports whether the latest event may be a token that a stop string has cut short.
// Only the next event shows that, and another server would write on past the stop. The first word
// does not wait for it. vLLM sends the finish reason in the same event.
func (s *Stream) mayEndAtStop(latest *event) bool {
	if !s.request.HasStops() || s.isVLLM() || !s.delivered.hasOutput {
		return false
	}
	mayContinue := !s.released && !s.neverContinues(&s.server.received)
	return mayContinue && latest.lastDelta() != nil && latest.endsAtCut()
}

// flushBeforeLatest is flushToCut for all held events but the latest, which waits for the next.
func (s *Stream) flushBeforeLatest() error {
	err := s.flushToCut(len(s.server.held) - 1)
	s.server.tailEvents++
	s.server.tail.holdsWord = false // the latest event is its cut point
	return err
}

// flushEndedTrack delivers text or reasoning that waits for a cut point, if the latest event has
// output on another track. The waiting track has then ended, so no cut point will come.
func (s *Stream) flushEndedTrack(latest *event) error {
	currentTrack := "" // stays empty for other output than text and reasoning, such as a tool call
	if delta := latest.lastDelta(); delta != nil {
		currentTrack = delta.Track
	}
	ready := 0
	for i := range s.server.held[:s.server.tailEvents] {
		delta := s.server.held[i].lastDelta()
		if delta != nil && delta.Track != currentTrack && !isBlank(delta.Text) {
			ready = i + 1
		}
	}
	return s.flushFirst(ready)
}

// tokenRest returns the held event whose start completes the client's last token, and its index. It
// returns nil if the client's output ends at a cut point.
func (s *Stream) tokenRest() (*event, int) {
	index := slices.IndexFunc(s.server.held, hasOutput)
	if !s.server.tail.endsInsideToken || index < 0 {
		return nil, 0
	}
	return &s.server.held[index], index
}

// completeToken delivers the rest of the client's last token, after the server was lost.
func (s *Stream) completeToken() error {
	rest, index := s.tokenRest()
	if rest == nil {
		return nil
	}
	delta := rest.lastDelta()
	delta.Text = delta.Text[:rest.cut]
	rest.data = delta.ReplaceText(rest.data, delta.Text)
	return s.flushFirst(index + 1)
}
