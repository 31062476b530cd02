// SPDX-License-Identifier: Apache-2.0

// Package splice joins the streams of several servers into one response. It does no I/O: the gate
// feeds it what a server sends, and it returns what the client gets and what to ask the next
// server.
//
// Events without output wait for the next event with output, and the last word may wait too
// (tail.go). So when a server is lost, the client has either nothing, or a stream that ends with a
// delta, or all of the output. The request is then sent again, continued or replayed, or its stream
// is closed.
package splice

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"unicode"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/internal/servers/prefill"
)

// ErrDiffers means that the server's output does not match what the client has.
var ErrDiffers = errors.New("the next primary generated a different response, so the stream cannot be continued")

// ErrNextStep means that the server has finished the reasoning or a choice, and the rest needs
// another request.
var ErrNextStep = errors.New("the response continues in another request")

// FaultError means that the server aborted or failed the response. Another one may succeed.
type FaultError struct {
	Message string
	// Event is the server's error event, or "" if it sent none that SDKs report.
	Event string
}

func (f *FaultError) Error() string {
	return fmt.Sprintf("the model server ended the request: %.200s", f.Message)
}

const (
	// maxKept bounds the recorded output and held events together.
	maxKept       = 16 << 20
	maxTracks     = 1024
	bytesPerToken = 4
)

// Policy is what a route allows.
type Policy struct {
	// ReplayOnly forbids continuation.
	ReplayOnly bool
	// Trust continues plain text on servers that cannot render a prompt.
	Trust bool
	// Hold keeps back output that could not be continued, except for reasoning, which starts over.
	Hold bool
	// VLLM is set if the servers are known to be vLLM, even without a probe.
	VLLM bool
}

// Stream is a response as its client sees it. It is not safe for concurrent use.
type Stream struct {
	request *dialect.Request
	policy  Policy
	writer  dialect.Writer
	// support is that of the current server, which the next one is expected to share.
	support prefill.Support

	// delivered describes the client's output, and tracks and tokens record it.
	delivered shape
	tracks    map[string]*track
	tokens    int
	size      int
	finished  bool
	done      bool
	// blank counts the latest tokens that are only white space.
	blank int
	// continued is set once a server has continued the output, which rules out a replay.
	continued bool
	// answering and truncated are set once a separate request has finished the reasoning, or
	// reached the limit.
	answering, truncated bool
	// reasoningFrom is where the reasoning of the latest start begins.
	reasoningFrom int
	// opening is the data of the first event.
	opening string
	// retried is set from the second server on.
	retried bool
	// owesTool is set if a tool call that followed the client's output was discarded.
	owesTool bool
	// released is set once no text is recorded or held, and raw once nothing is decoded.
	released, raw bool
	// uncounted is set if the closing events wait for the length of the input.
	uncounted bool

	// choices are set if the request asks for several. turn is the one that a later server
	// generates.
	choices []*Stream
	turn    int

	server server
	out    []byte
}

// shape is what decides whether some output can be resumed.
type shape struct {
	any         bool
	reasoning   bool
	text        bool
	tool        bool
	endsInSpace bool
	ollama      bool
	// opaque rules out resumption, and replayOnly rules out continuation.
	opaque, replayOnly *dialect.Obstacle
}

// track is one string of the response, such as its text. A replay needs only its length and hash.
type track struct {
	text   []byte
	length int
	hash   maphash.Hash
	// The current server must first repeat so many bytes. repeated must then have the sum want.
	repeat   int
	repeated maphash.Hash
	want     uint64
}

func (t *track) expect(length int, sum uint64) {
	t.repeat = length
	t.want = sum
	t.repeated.SetSeed(t.hash.Seed())
}

// server is the state of the current server's stream.
type server struct {
	decoder
	// later is set if the client has output of an earlier server, and fresh if it has some of this
	// one.
	later, fresh bool
	// prefilled is the length of the text that the server was asked to continue.
	prefilled int
	// tokens is how many tokens of the output the server got as input.
	tokens int
	// counts is set if the server only counts the input of a response that is at its limit. counted
	// is then its latest event with that count.
	counts  bool
	counted []byte
	// answers is set if the server was told that the reasoning has ended.
	answers bool
	// path and converter are set if the server was asked in another API than the client's.
	path      string
	converter *dialect.Converter
	// restarting is set while a server that started over has only repeated so many bytes of
	// reasoning.
	restarting bool
	repeated   int
	// mayEnd is set if the latest event does not require another.
	mayEnd bool
	// held are events that the client does not have yet. received is delivered plus their output.
	held      []event
	heldBytes int
	// holdsOutput is set if any of them has output.
	holdsOutput bool
	received    shape
	// tailEvents is how many of the first held events only wait for a cut point.
	tailEvents int
	tail       tail
	// lag is the StopLag of a request for the rest of the reasoning.
	lag int
}

// event is a decoded event. head and tail frame its data.
type event struct {
	dialect.Event
	head string
	data string
	tail string
	// cut is the offset of the last cut point in the last delta, or noCut.
	cut int
}

func (e *event) hasOutput() bool { return len(e.Deltas) > 0 || e.Opaque != nil }

var tooManyTracks = &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: "the response has too many tool calls"}

var lateReasoning = &dialect.Obstacle{Cause: dialect.CauseOutput, Detail: "the response has reasoning after text"}

func (s *shape) add(e *event) {
	s.any = s.any || e.hasOutput()
	s.tool = s.tool || e.Tool
	s.ollama = s.ollama || e.FromOllama
	s.opaque = cmp.Or(s.opaque, e.Opaque)
	s.replayOnly = cmp.Or(s.replayOnly, e.ReplayOnly)
	for _, d := range e.Deltas {
		switch {
		case d.Track == dialect.Text:
			s.text = true
			s.endsInSpace = trimSpace(d.Text) != d.Text
		case d.Track == dialect.Reasoning && !s.text:
			s.reasoning = true
		case s.replayOnly != nil:
		case d.Track == dialect.Reasoning:
			s.replayOnly = lateReasoning
		default:
			s.replayOnly = &dialect.Obstacle{
				Cause:  dialect.CauseOutput,
				Detail: fmt.Sprintf("part of the response's %.40s was sent", d.Track),
			}
			if e.Tool {
				s.replayOnly.Cause = dialect.CauseTool
			}
		}
	}
}

func trimSpace(text string) string { return strings.TrimRightFunc(text, unicode.IsSpace) }

// New returns the stream for a request.
func New(request *dialect.Request, policy Policy) *Stream {
	s := &Stream{
		request: request,
		policy:  policy,
		writer:  request.NewWriter(request),
		tracks:  map[string]*track{dialect.Text: {}, dialect.Reasoning: {}},
	}
	each, n := request.Choices()
	for range n {
		s.choices = append(s.choices, New(each, policy))
	}
	s.SetSupport(prefill.Support{})
	return s
}

// Receive takes one event of a server's stream and returns events for the client, which are valid
// until the next call. After an error the rest of that server's stream must be discarded.
func (s *Stream) Receive(event []byte) ([]byte, error) {
	s.out = s.out[:0]
	if cap(s.out) > 2*len(event)+64<<10 {
		s.out = nil // it has carried held output, which nothing counts any more
	}
	err := s.receive(event)
	if err != nil {
		s.server.mayEnd = false
		return s.out, err
	}
	if s.Kept() > maxKept {
		s.Release()
	}
	if s.released && s.server.holdsOutput {
		err = s.flush()
	}
	return s.out, err
}

// PassThrough gives up at an event that is too long to decode, and returns the held events. The
// caller forwards the rest of the stream itself.
func (s *Stream) PassThrough() ([]byte, error) {
	if s.server.later {
		return nil, ErrDiffers
	}
	s.raw = true
	s.out = s.out[:0]
	s.flushChoices()
	s.choices = nil
	s.release("the stream has events that are too long")
	err := s.flush()
	return s.out, err
}

// receive handles one complete event.
func (s *Stream) receive(framed []byte) error {
	start, end := s.request.Data(framed)
	switch {
	case start == end:
		s.out = append(s.out, framed...) // a comment
		return nil
	case s.choices != nil:
		return s.receiveChoice(framed)
	case s.server.counts:
		if s.request.InputTokens(framed) > 0 {
			s.server.counted = bytes.Clone(framed)
		}
		return nil
	case s.server.converter != nil:
		return s.convert(string(framed[start:end]))
	}
	return s.accept(framed)
}

// convert handles the data of an event in another API than the client's.
func (s *Stream) convert(data string) error {
	c := s.server.converter
	e := c.Via.Decode(data)
	switch {
	case e.Error != "" && s.EndsIfFull(e.Error):
		return ErrNextStep
	case e.Fault && !s.done:
		return &FaultError{Message: e.Error}
	case e.Error != "":
		return fmt.Errorf("the next primary refused to continue the response: %.200s", e.Error)
	case e.Opaque != nil:
		return ErrDiffers
	}
	events := []byte(c.Convert(&e, data))
	for len(events) > 0 {
		n := s.request.EventEnd(events)
		if err := s.accept(events[:n]); err != nil {
			return err
		}
		events = events[n:]
	}
	if c.Reasoning == "" || !e.Finish {
		return nil
	}
	if err := s.flush(); err != nil {
		return err
	}
	s.answering = true
	s.truncated = e.Truncated
	s.tokens = max(s.tokens, s.server.tokens+e.Tokens)
	return ErrNextStep
}

// accept handles an event with data in the client's API.
func (s *Stream) accept(framed []byte) error {
	start, end := s.request.Data(framed)
	text := string(framed)
	e := event{
		Event: s.server.decode(s.request.Dialect, text[start:end]),
		head:  text[:start],
		data:  text[start:end],
		tail:  text[end:],
	}
	switch {
	case e.Ping && !e.hasOutput() && !e.Finish:
		if !s.server.later {
			s.out = append(s.out, framed...)
		}
		return nil
	case e.Error != "" && s.EndsIfFull(e.Error):
		return ErrNextStep
	case e.Fault && !s.done:
		if e.Aborted {
			text = ""
		}
		return &FaultError{Message: e.Error, Event: text}
	case e.Error != "" && s.retried && !s.server.fresh:
		return fmt.Errorf("the next primary refused to continue the response: %.200s", e.Error)
	case e.Error != "":
		e.Done = true
		if s.policy.Hold {
			s.server.held = s.server.held[:s.server.tailEvents] // the rest may be half a tool call
		}
	case s.server.later:
		if err := s.reconcile(&e); err != nil || e.Filler && !e.hasOutput() && !s.server.fresh {
			return err
		}
	}
	s.server.mayEnd = !e.Open
	s.opening = cmp.Or(s.opening, e.data)
	e.Finish = e.Finish && !s.request.Multiple
	s.server.received.add(&e)
	e.cut = s.findCut(&e)
	s.server.hold(e)
	repeats, undecided := s.repeatsOpening()
	if repeats {
		return errStartedOver
	}
	switch holds := s.holds(&e); {
	case !holds && (e.Finish || e.Done || !undecided && (!e.hasOutput() || s.finished)):
		return s.flush()
	case !holds && !undecided:
		return s.flushToCut(len(s.server.held))
	case e.hasOutput():
		return s.flushWords(&e)
	}
	return nil
}

func (s *server) hold(e event) {
	s.held = append(s.held, e)
	s.heldBytes = s.heldBytes + len(e.head) + len(e.data) + len(e.tail)
	s.holdsOutput = s.holdsOutput || e.hasOutput()
}

// holds reports whether the latest event has to wait.
func (s *Stream) holds(e *event) bool {
	switch {
	case e.Finish || e.Done || s.finished || s.done:
		return false
	case !e.hasOutput(): // waiting is pointless once the response cannot be resumed
		return s.policy.Hold || !s.delivered.any || s.delivered.opaque == nil && s.request.Unsupported == nil
	case s.request.NeverBuffersText() && !s.server.received.tool:
		return false
	}
	return s.policy.Hold && !s.released && !s.restartable(&s.server.received) && !s.continuesExactly(&s.server.received)
}

// flush delivers the held events.
func (s *Stream) flush() error { return s.flushFirst(len(s.server.held)) }

// flushFirst delivers the first n held events.
func (s *Stream) flushFirst(n int) error {
	if n == 0 {
		return nil
	}
	all := s.server.held
	server := &s.server
	err := s.deliver(all[:n])
	server.held = all[:0]
	server.heldBytes = 0
	server.holdsOutput = false
	server.received = s.delivered
	server.tailEvents = max(0, server.tailEvents-n)
	server.tail.straddles = false
	server.tail.holdsWord = false
	if cap(all) > 8 {
		server.held = nil // Kept would go on counting it
	}
	for _, e := range all[n:] {
		server.received.add(&e)
		server.hold(e)
	}
	clear(all[min(len(server.held), len(all)):])
	return err
}

func (s *Stream) deliver(held []event) error {
	for i := range held {
		e := &held[i]
		s.record(e)
		if err := s.checkContinuation(e); err != nil {
			return err
		}
		before, data := s.writer.Write(&e.Event, e.data)
		s.out = append(s.out, before...)
		if data != "" {
			s.out = append(append(append(s.out, e.head...), data...), e.tail...)
		} else if e.hasOutput() {
			return ErrDiffers // it belongs to a block that has ended
		}
		s.delivered.add(e)
		if e.Open && e.hasOutput() {
			s.finished = false // the server sends more after its finish_reason
		}
		s.server.fresh = s.server.fresh || e.hasOutput()
		s.finished = s.finished || e.Finish
		s.done = s.done || e.Done
	}
	return nil
}

func (s *Stream) record(e *event) {
	if len(e.Deltas) > 0 {
		// An event has at least one token. Under load it has more, which only the server can tell.
		count := max(1, s.server.tokens+e.Tokens-s.tokens)
		s.tokens += count
		s.blank += count
		if trimSpace(e.Deltas[len(e.Deltas)-1].Text) != "" {
			s.blank = 0
		}
	}
	if len(s.tracks) > maxTracks {
		e.Opaque = tooManyTracks
		return
	}
	for _, d := range e.Deltas {
		if e.Tool && e.FromOllama { // it sends a whole call in one event
			s.tokens += len(d.Text) / bytesPerToken
		}
		t := s.tracks[d.Track]
		if t == nil {
			t = new(track)
			s.tracks[d.Track] = t
		}
		_, _ = t.hash.WriteString(d.Text) // it never fails
		t.length += len(d.Text)
		if !s.released && (d.Track == dialect.Text || d.Track == dialect.Reasoning) {
			t.text = append(t.text, d.Text...)
			s.size += len(d.Text)
		}
	}
}

// Kept returns how many bytes are recorded or held.
func (s *Stream) Kept() int {
	const eventBytes = 256 // about what a decoded event needs besides its text
	kept := s.size + s.server.heldBytes + eventBytes*len(s.server.held)
	for _, c := range s.choices {
		kept += c.Kept()
	}
	return kept
}

// Release gives up continuation to free memory. The next Receive returns the held output.
func (s *Stream) Release() { s.release("the response is too long to buffer") }

func (s *Stream) release(reason string) {
	o := &dialect.Obstacle{Cause: dialect.CauseLimit, Detail: reason}
	s.released = true
	s.size = 0
	s.delivered.replayOnly = o
	if s.raw || s.request.Dialect == dialect.Responses { // whose closing events need the text
		s.delivered.any = true
		s.delivered.opaque = o
	}
	for _, t := range s.tracks {
		t.text = nil
	}
	for _, c := range s.choices {
		c.release(reason)
	}
}

// Unblocked returns the held output that can be continued after all, now that SetSupport was
// called. Otherwise it would wait for the server's next output.
func (s *Stream) Unblocked() string {
	if s.server.later {
		return ""
	}
	if s.choices != nil {
		s.out = s.out[:0]
		for i, c := range s.choices {
			_ = s.inChoice(i, func() error {
				c.Unblocked()
				return nil
			})
		}
		return string(s.out)
	}
	held := s.server.held
	ready := 0
	s.server.received = s.delivered
	for i := range held {
		s.server.received.add(&held[i])
		if held[i].hasOutput() && !s.holds(&held[i]) {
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

// KeepAlive returns an event that shows the client that the response is still in progress.
func (s *Stream) KeepAlive() string {
	if s.raw || s.Finished() && !s.uncounted {
		return s.request.KeepAlive()
	}
	p := dialect.Prefix{Partial: true}
	if !s.released && s.delivered.opaque == nil {
		p = s.prefix()
	}
	return cmp.Or(s.writer.KeepAlive(p, s.opening), s.request.KeepAlive())
}

// Buffered returns why text is being held back, or nil. It does not report tool calls, which always
// are.
func (s *Stream) Buffered() *dialect.Obstacle {
	if !s.server.holdsOutput ||
		s.server.received.tool ||
		!slices.ContainsFunc(s.server.held[s.server.tailEvents:], func(e event) bool { return e.hasOutput() }) {
		return s.firstObstacle((*Stream).Buffered)
	}
	return s.continuationObstacle(&s.server.received)
}

// Fresh reports whether the client has output from the current server.
func (s *Stream) Fresh() bool { return s.server.fresh }

// Delivered reports whether the client has any output.
func (s *Stream) Delivered() bool { return s.delivered.any }

// Whole reports whether the response is complete if the server now ends it in good order.
func (s *Stream) Whole() bool {
	return s.done ||
		s.finished ||
		s.raw ||
		s.server.mayEnd &&
			!s.server.later &&
			s.choices == nil &&
			(s.server.received.opaque != nil || s.request.Multiple)
}

// End handles the end of a server's stream, which is clean if HTTP marked it as complete. rest is
// its incomplete event. It returns the remaining events for the client, and whether they complete
// the output. If they do and Uncounted is true, the events of Close must follow.
func (s *Stream) End(rest []byte, clean bool) ([]byte, bool) {
	s.out = s.out[:0]
	if clean && len(rest) > 0 {
		// The final event may lack only its terminator.
		start, end := s.request.Data(rest)
		if e := s.request.Decode(string(rest[start:end])); e.Done || e.Finish {
			last := append(rest[:end], s.request.Terminator()...)
			rest = nil
			if s.receive(last) != nil && !s.finished {
				return s.out, false
			}
		}
	}
	if !s.done {
		s.endChoices()
	}
	if whole := clean && s.Whole(); !whole && s.completeToken() != nil {
		return s.out, false
	}
	switch {
	case s.done:
	case s.raw:
		return nil, clean
	case s.server.counts:
		s.out = append(s.out, s.Close(s.server.counted)...)
	case s.finished, s.atLimit():
		s.uncounted = s.writer.NeedsInputTokens(s.finished)
		if !s.uncounted {
			s.out = append(s.out, s.Close(nil)...)
		}
	case clean && s.Whole():
		err := s.flush()
		return append(s.out, rest...), err == nil
	default:
		return s.out, false
	}
	return s.out, true
}

// EndsIfFull takes a server's refusal of the request from Next. If the output has filled the
// context, it returns true, and End then closes the response as one that has reached its limit.
func (s *Stream) EndsIfFull(message string) bool {
	if s.choices != nil {
		return s.server.later && s.turn >= 0 && s.choices[s.turn].EndsIfFull(message)
	}
	full := s.server.tokens > 0 && !s.server.fresh && dialect.IsContextError(message)
	s.truncated = s.truncated || full
	return full
}

// CountOutput has the next server count the output of an Uncounted stream, whose events may have
// had many tokens.
func (s *Stream) CountOutput(post prefill.Post) {
	if !s.released && !s.truncated && s.choices == nil && !s.request.Exhausted(s.tokens) {
		s.tokens = s.request.AtMost(max(s.tokens, s.request.CountOutput(s.prefix(), s.support.Server, post)))
	}
}

// Uncounted reports whether End left the stream open, because its usage needs the length of the
// input.
func (s *Stream) Uncounted() bool { return s.uncounted }

// Close returns the closing events. counted is the response to the request's CountRequest, or nil.
func (s *Stream) Close(counted []byte) string {
	p := s.prefix()
	p.InputTokens = s.request.InputTokens(counted)
	return s.writer.Close(p, s.finished)
}

// atLimit reports whether the client has all the tokens it asked for. A replay is preferred to
// closing such a stream, because it yields the server's own closing events.
func (s *Stream) atLimit() bool {
	plain := cmp.Or(s.delivered.opaque, s.request.Unsupported, s.request.ReplayOnly) == nil && !s.delivered.tool
	return s.truncated || plain && s.request.Exhausted(s.tokens) && (s.policy.Hold || !s.replayable())
}
