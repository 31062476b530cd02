// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"cmp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// The next server tokenizes the output again. It arrives at the first server's tokens if the text
// ends where a token ended, and not in white space, which tokenizers split by what follows. So
// events wait until the output has reached such a place: a cut point. See
// docs/adr/0020-continue-from-text.md.

const (
	// maxTail is how many events with output wait for a cut point at most.
	maxTail = 16
	// tailContext is how much text before a place decides whether it is a cut point.
	tailContext = dialect.MaxStopStart
	// noCut is the cut of an event without a cut point.
	noCut = -1
)

// tail follows the end of the text or reasoning that a server has sent.
type tail struct {
	track  string
	recent string
	// tokenEnds are the distances in characters from the end of recent to the ends of later tokens.
	tokenEnds []int
	// holdsWord is set if an event with more than white space waits for a cut point.
	holdsWord bool
	// straddles is set if the client's output ends inside a token. The first held output completes
	// it.
	straddles bool
}

// lastDelta returns the text or reasoning with which an event ends, or nil.
func (e *event) lastDelta() *dialect.Delta {
	n := len(e.Deltas)
	if n > 0 && !e.Tool && (e.Deltas[n-1].Track == dialect.Text || e.Deltas[n-1].Track == dialect.Reasoning) {
		return &e.Deltas[n-1]
	}
	return nil
}

func (e *event) endsAtCut() bool { return e.lastDelta() == nil || e.cut == len(e.lastDelta().Text) }

// lag returns how many characters the current server's events are behind its tokens. vLLM withholds
// one less than the longest stop string has, so each of its events shows where a later token ends.
func (s *Stream) lag() int {
	if s.support.Server != prefill.VLLM && !s.policy.VLLM {
		return 0
	}
	if c := s.server.converter; c != nil && c.Reasoning != "" {
		return s.server.lag
	}
	return s.request.StopLag
}

// findCut returns the last cut point in the last delta of the latest event.
func (s *Stream) findCut(e *event) int {
	d := e.lastDelta()
	t := &s.server.tail
	lag := s.lag()
	if d == nil {
		return noCut
	}
	if s.released ||
		s.policy.ReplayOnly ||
		cmp.Or(
			s.request.Unsupported,
			s.request.ReplayOnly,
			s.server.received.opaque,
			s.server.received.replayOnly,
		) != nil {
		return len(d.Text) // it will not be continued
	}
	if t.track != d.Track {
		delivered := s.tracks[d.Track].text
		t.track = d.Track
		t.recent = string(delivered[max(0, len(delivered)-tailContext):])
		t.tokenEnds = nil
	}
	text := t.recent + d.Text
	start := len(t.recent)
	t.recent = text[max(0, len(text)-tailContext):]
	if lag == 0 {
		space := len(text) - len(trimSpace(text))
		isWord := trimSpace(d.Text) != ""
		// One space is the end of a token, but a template may drop it. Two may be one token or two.
		waits := !isWord ||
			!t.holdsWord && (space > 1 || space == 1 && s.support.Text && !s.request.Support(s.support).KeepsSpace)
		if waits || s.request.SplitsStop(text) {
			t.holdsWord = t.holdsWord || isWord
			return noCut
		}
		return len(d.Text)
	}
	cut, characters := noCut, 0
	consider := func(at int) {
		before := text[:start+at]
		if (slices.Contains(t.tokenEnds, characters) || endsWord(before, d.Text[at:])) &&
			before != "" &&
			trimSpace(before) == before &&
			!s.request.SplitsStop(before) {
			cut = at
		}
	}
	for at := range d.Text {
		consider(at)
		characters++
	}
	consider(len(d.Text))
	for i := range t.tokenEnds {
		t.tokenEnds[i] -= characters
	}
	t.tokenEnds = append(slices.DeleteFunc(t.tokenEnds, func(distance int) bool { return distance < 0 }), lag)
	return cut
}

// endsWord reports whether every common tokenizer ends a token between two texts. It serves where
// no event has shown the end of a token, as at the start of a response.
func endsWord(before, after string) bool {
	last, _ := utf8.DecodeLastRuneInString(before)
	next, _ := utf8.DecodeRuneInString(after)
	return next == ' ' ||
		unicode.IsLetter(last) && (unicode.IsSpace(next) || unicode.IsPunct(next) && !strings.ContainsRune("'’_", next))
}

// flushToCut delivers those of the first n held events that precede the last cut point among them.
func (s *Stream) flushToCut(n int) error {
	held := s.server.held[:n]
	ready := 0
	waiting := 0
	// End follows the latest event with output.
	straddles := s.server.tail.straddles
	end := 0
	for i := range held {
		e := &held[i]
		if !e.hasOutput() {
			continue
		}
		if e.endsAtCut() {
			ready = i + 1
			straddles = false
			waiting = 0
		} else {
			waiting++
			if e.cut != noCut {
				ready = end
				straddles = e.cut > 0 && (end > 0 || straddles)
				waiting = 1
			}
		}
		end = i + 1
	}
	if waiting == 0 || waiting > maxTail {
		ready, straddles = n, false
	}
	err := s.flushFirst(ready)
	s.server.tail.straddles = straddles
	s.server.tailEvents = n - ready
	return err
}

// flushWords delivers the text that waits for a cut point, once other output shows that it has
// ended.
func (s *Stream) flushWords(latest *event) error {
	ready, track := 0, ""
	if d := latest.lastDelta(); d != nil {
		track = d.Track
	}
	for i := range s.server.held[:s.server.tailEvents] {
		if d := s.server.held[i].lastDelta(); d != nil && d.Track != track && trimSpace(d.Text) != "" {
			ready = i + 1
		}
	}
	return s.flushFirst(ready)
}

// tokenRest returns the held event whose start completes the client's last token, and its index. It
// is nil if the client's output ends at a cut point.
func (s *Stream) tokenRest() (*event, int) {
	i := slices.IndexFunc(s.server.held, func(e event) bool { return e.hasOutput() })
	if !s.server.tail.straddles || i < 0 {
		return nil, 0
	}
	return &s.server.held[i], i
}

// completeToken delivers the rest of the client's last token, after the server was lost.
func (s *Stream) completeToken() error {
	e, i := s.tokenRest()
	if e == nil {
		return nil
	}
	d := e.lastDelta()
	d.Text = d.Text[:e.cut]
	e.data = d.ReplaceText(e.data, d.Text)
	return s.flushFirst(i + 1)
}
