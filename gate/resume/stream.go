// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"bytes"
	"cmp"
	"errors"
	"hash/maphash"
	"strings"
	"unicode"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/sse"
)

// The errors of Stream.Feed.
var (
	// ErrGivenUp: it has ended its answer by itself before that was whole. Another may do better.
	//
	// Deprecated: Only Stream returns this error, and the gate does not use Stream.
	ErrGivenUp = errors.New("the primary aborted the request")
	// ErrDiffers: it does not answer what the client already has. There is no way on.
	//
	// Deprecated: Only Stream returns this error, and the gate does not use Stream.
	ErrDiffers = errors.New("the next primary generated a different response, so the stream cannot be continued")
)

const (
	// maxEvent bounds what is kept of an event that is not whole.
	maxEvent = 1 << 20
	// maxText bounds the text that is kept for another server to go on with.
	maxText = 4 << 20
)

// Stream is a streamed answer as its client sees it, whichever servers make it. It is not safe for
// concurrent use.
//
// Deprecated: The gate does not use Stream. Set a Mode in gate.Settings, and the gate resumes
// streams itself.
type Stream struct {
	asked request
	// tracks are the texts of the answer by their names: content, reasoning_content and so on.
	tracks map[string]*track
	// text is the answer itself, if a server may go on with it; pieces is in how many it came,
	// blank how many of the last were nothing but space.
	text   []byte
	pieces int
	blank  int
	// id is that of the first server, as JSON.
	id string
	// created is also the first server's.
	created string
	// begun is set once the client has received something.
	begun bool
	// finished is set once it has received the finish reason.
	finished bool
	// counted is set once it has received the token counts.
	counted bool
	// done is set once it has received everything.
	done bool
	// odd is why nothing can follow but what this very server sends; empty: nothing is in the way.
	odd string
	// raw: its events are not looked at any more.
	raw bool
	// differs: the present server has made something else than the client has.
	differs bool

	// later is set if this is not the first server.
	later bool
	// silent is set while the client has received nothing new from this server.
	silent bool
	// overlap is the space at the end of text that the server was not shown. It may make that
	// again.
	overlap string
	// prefixBytes is the size of the text that the current server was asked to continue.
	prefixBytes int
	// prefixTokens counts that text's tokens.
	prefixTokens int
	// partial is an event that is not complete yet.
	partial []byte
	// out is what the client gets.
	out []byte
}

// track is one text of an answer.
type track struct {
	// sent is how much of it the client has, sum its hash.
	sent int
	sum  maphash.Hash
	// seen is how much of it the present server has made, check its hash until that has caught up.
	seen  int
	check maphash.Hash
}

// New begins with a request. The error says why its answer could not go on at another server. The
// request must not be changed later.
//
// Deprecated: The gate does not use Stream. Set a Mode in gate.Settings, and the gate resumes
// streams itself.
func New(mode Mode, path string, body []byte) (*Stream, error) {
	asked, err := read(mode, path, body)
	if err != nil {
		return nil, err
	}
	return &Stream{asked: asked, tracks: map[string]*track{}}, nil
}

// Feed takes what a server sends, in parts of any size, and returns what the client gets: whole
// events only. That is valid until the next call. After an error the server has nothing more to
// say.
//
// Deprecated: See Stream.
func (s *Stream) Feed(p []byte) ([]byte, error) {
	if s.raw {
		return p, nil
	}
	s.out = s.out[:0]
	rest := p
	if len(s.partial) > 0 {
		s.partial = append(s.partial, p...)
		rest = s.partial
	}
	for {
		n := sse.EventEnd(rest)
		if n == 0 {
			break
		}
		if err := s.event(rest[:n]); err != nil {
			s.partial = s.partial[:0]
			return s.out, err
		}
		rest = rest[n:]
	}
	s.partial = append(s.partial[:0], rest...)
	if len(s.partial) <= maxEvent {
		return s.out, nil
	}
	if s.silent {
		return s.out, ErrDiffers
	}
	s.raw = true
	s.odd = "the stream has events that are too long"
	return append(s.out, s.partial...), nil
}

// event takes one event.
func (s *Stream) event(e []byte) error {
	at, end := sse.Data(e)
	if at == 0 {
		s.out = append(s.out, e...) // a comment, which keeps the connection alive
		return nil
	}
	data := string(e[at:end])
	switch {
	case strings.TrimSpace(data) == "[DONE]":
		if s.differs || s.behind() {
			return ErrDiffers
		}
		if s.later && !s.finished && !s.done {
			return errors.New("the next primary ended the stream without a known finish_reason")
		}
		s.done = true
	case !jsonscan.Valid(data):
		if s.later {
			return ErrDiffers
		}
		s.odd = "the stream has events that are not JSON"
	default:
		edits, pass, err := s.chunk(gjson.Parse(data))
		if err != nil || !pass {
			return err
		}
		s.out = append(s.out, e[:at]...)
		from := 0
		for _, c := range edits {
			s.out = append(append(s.out, data[from:c.at]...), c.text...)
			from = c.at + c.length
		}
		s.out = append(append(s.out, data[from:]...), e[end:]...)
		s.begun = true
		return nil
	}
	s.out = append(s.out, e...)
	s.begun = true
	return nil
}

// Whole reports whether the client has the whole answer if its server ends now in good order.
//
// Deprecated: See Stream.
func (s *Stream) Whole() bool { return s.done || s.finished || s.raw }

// Fresh reports whether the client has got anything of the answer from the present server.
//
// Deprecated: See Stream.
func (s *Stream) Fresh() bool { return !s.silent && len(s.tracks) > 0 }

// Rest is what makes an answer whole that its server has left after the last word; false: more is
// missing.
//
// Deprecated: See Stream.
func (s *Stream) Rest() ([]byte, bool) {
	switch {
	case s.done:
		return nil, true
	case s.finished && (!s.asked.usage || s.counted):
		return []byte("data: [DONE]\n\n"), true
	}
	return nil, false
}

// Kept is how many bytes of the answer are kept.
//
// Deprecated: See Stream.
func (s *Stream) Kept() int { return cap(s.text) }

// Forget gives them back. The answer can then only be made again.
//
// Deprecated: See Stream.
func (s *Stream) Forget() {
	s.text = nil
	if s.asked.bound == "" {
		s.asked.bound = "the response text is too long to buffer"
	}
}

// Next is the request for the next server, once the present one is lost. The error says why there
// can be none.
//
// Deprecated: See Stream.
func (s *Stream) Next() ([]byte, error) {
	s.partial = s.partial[:0]
	s.later = true
	s.silent = true
	s.overlap = ""
	s.differs = false
	if s.odd != "" {
		return nil, errors.New(s.odd)
	}
	for _, t := range s.tracks {
		t.seen = 0
		t.check.Reset()
	}
	if len(s.tracks) == 0 && !s.finished {
		return s.asked.body, nil // nothing has been said yet
	}
	s.bind()
	if err := s.asked.refusal(); err != nil {
		return nil, err
	}
	if s.asked.bound != "" {
		return s.asked.body, nil
	}
	text := string(s.text)
	pieces := s.pieces
	if s.asked.chat {
		// Templates of chats cut space at the end of a message.
		text = strings.TrimRightFunc(text, unicode.IsSpace)
		s.overlap = string(s.text[len(text):])
		if s.overlap != "" {
			pieces -= max(s.blank, 1)
		}
	}
	for _, t := range s.tracks {
		t.seen = t.sent
	}
	if text == "" {
		return s.asked.body, nil // there is nothing to go on with: it begins anew
	}
	s.asked.once = "the response so far came from more than one server"
	s.prefixBytes = len(s.text)
	s.prefixTokens = pieces
	return s.asked.goOn(text, pieces)
}

// bind rules out a continuation if what the client has received does not allow one.
func (s *Stream) bind() {
	why := ""
	switch {
	case s.finished:
		why = "only the usage event is missing"
	case s.asked.exhausted(s.pieces):
		why = "the response reached its token limit without a finish_reason"
	case s.asked.splitsStop(s.text):
		why = "the response may have been cut inside a stop sequence"
	}
	for name := range s.tracks {
		if name != "content" && name != "text" {
			why = "part of the response's " + name + " was sent"
		}
	}
	s.asked.bound = cmp.Or(s.asked.bound, why)
}

// restarted reports whether a server that was asked to continue has started a new answer: it
// repeats the opening of the text, or it reasons. The latter also happens when a reasoning parser
// takes the rest of the answer for reasoning.
func (s *Stream) restarted() bool {
	// A shorter opening may recur by chance.
	const minOpening, maxOpening = 8, 48
	if s.prefixBytes == 0 || len(s.text) < s.prefixBytes {
		return false
	}
	opening := bytes.TrimSpace(s.text[:min(s.prefixBytes, maxOpening)])
	return s.tracks["reasoning"] != nil || s.tracks["reasoning_content"] != nil ||
		len(opening) >= minOpening && bytes.HasPrefix(bytes.TrimSpace(s.text[s.prefixBytes:]), opening)
}
