// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/gate/aborts"
	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
)

// maxHeldEvent limits how much of an incomplete event is held back. A longer event skips the steps.
const maxHeldEvent = 8 << 20

// Resumer makes a stream outlive its server.
type Resumer interface {
	// Receive takes an event from the server and returns the events for the client. An error ends
	// that server's stream.
	Receive(event []byte) ([]byte, error)
	// PassThrough gives up resumption, and returns the held events.
	PassThrough() ([]byte, error)
	// Moved reports whether the stream is leaving its server.
	Moved() bool
	// ServerEnded returns nil once it has called SetSource with the next server's response, and
	// otherwise the error that ends the stream. rest is the last server's incomplete event.
	ServerEnded(lost error, rest []byte) error
	// Close is called when the stream is closed.
	Close()
}

// Stream is the body of a streamed response. Each event passes the check for a hidden abort, then
// the Resumer if there is one, and then the Steps. Set the exported fields before the first Read.
//
// For a known API it forwards only complete events: half an event would make the client fail to
// parse before it reads an error.
type Stream struct {
	Resumer Resumer
	Steps   []Step
	// RewriteLimit, unless it is 0, makes every event pass the steps whole: a longer one ends the
	// stream.
	RewriteLimit int64
	// WholeEvents makes events up to maxHeldEvent pass the steps whole. A longer one skips them.
	WholeEvents bool

	framing dialect.Framing
	// write sends bytes to the client at once.
	write func([]byte) error
	// body is the current server's response.
	body io.ReadCloser
	// checkAbort inspects that server's events. It is nil if they need no check.
	checkAbort aborts.Check
	splitter   dialect.EventSplitter
	// bodyErr is how body ended, until Read has handled that.
	bodyErr error

	// mu guards Steps and the fields below, which the keep-alive timer uses. It is taken before the
	// Resumer's locks.
	mu tasks.IOMutex
	// ending provides the first step. It is nil if the stream cannot carry an error, or has ended.
	ending *ending
	// event is the one that is passing the steps. It is a field to save an allocation per event.
	event Event
	// partSent is how many bytes of splitter.Rest, the incomplete event, were forwarded.
	partSent int
	// oversized is set once an event was too long. Later events bypass the Resumer.
	oversized bool
	// out has the bytes for the client.
	out []byte
	// outRead is how many of them Read has returned.
	outRead int
	// err is what Read returns after out. No event is delivered once it is set.
	err       error
	keepAlive keepAlive
}

// New returns nil unless res is a stream that the gate can read. The request's body must not have
// been released. write sends keep-alives to the client.
func New(request *exchange.Exchange, res *http.Response, write func([]byte) error) *Stream {
	var framing dialect.Framing
	contentType := res.Header.Get("Content-Type")
	switch {
	case strings.HasPrefix(contentType, "application/x-ndjson"):
		framing = dialect.NDJSON
	case strings.HasPrefix(contentType, "text/event-stream"):
		framing = dialect.SSE
	default:
		return nil
	}
	if res.Header.Get("Content-Encoding") != "" || res.StatusCode == http.StatusSwitchingProtocols {
		return nil
	}
	return newStream(request, apiOf(request, res), framing, res, write)
}

func newStream(
	request *exchange.Exchange,
	format api,
	framing dialect.Framing,
	res *http.Response,
	write func([]byte) error,
) *Stream {
	s := &Stream{framing: framing, write: write, splitter: dialect.EventSplitter{End: framing.EventEnd}}
	s.SetSource(res)
	canCarryError := format.dialect != nil || format.generic
	if canCarryError {
		s.ending = &ending{api: format, request: request, stream: s}
		s.Steps = append(s.Steps, s.ending.observe)
	}
	return s
}

// Source returns the current server's response body.
func (s *Stream) Source() io.ReadCloser { return s.body }

// SetSource makes a server's response the source of further events.
func (s *Stream) SetSource(res *http.Response) {
	s.body = res.Body
	s.checkAbort = aborts.CheckOf(res)
	s.splitter.Rest = nil
}

// Unread returns how many bytes wait for the client. It needs mu, so only the Resumer's Receive and
// PassThrough may call it.
func (s *Stream) Unread() int { return len(s.out) }

// Read implements io.Reader. For a resumable stream, it waits for the next server.
func (s *Stream) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	for {
		n, err := s.takeOutput(p)
		if n > 0 || err != nil {
			return n, err
		}

		// The end of a body is handled only after the client has the events before it.
		if bodyErr := s.bodyErr; bodyErr != nil {
			s.bodyErr = nil
			s.endServer(bodyErr)
			continue
		}
		s.readBody(p)
	}
}

// takeOutput moves output to p. If there is none, it returns the stream's error. If it returns
// (0, nil), Read is about to wait for the server, so keep-alives may be sent until the next call.
func (s *Stream) takeOutput(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := copy(p, s.out[s.outRead:])
	s.outRead += n
	if s.outRead == len(s.out) {
		s.out = s.out[:0]
		s.outRead = 0
		if cap(s.out) > 2*buffer.CopyBytes {
			s.out = nil // free a buffer that has grown to carry held output
		}
	}

	s.keepAlive.readerWaits = n == 0 && s.err == nil
	if n > 0 {
		return n, nil
	}
	return 0, s.err
}

// readBody reads once from the current server into scratch, and handles the events that arrive.
func (s *Stream) readBody(scratch []byte) {
	n, readErr := s.body.Read(scratch)
	eventErr := s.splitter.Split(scratch[:n], s.receive)
	s.bodyErr = cmp.Or(eventErr, readErr)

	// A move ends this server's stream, whatever the read has returned.
	if s.Resumer != nil && s.Resumer.Moved() {
		s.bodyErr = exchange.ErrMoved
		return
	}
	if len(s.splitter.Rest) > 0 {
		s.forwardPart()
	}
}

// receive handles a server's complete event. An error ends that server's stream.
func (s *Stream) receive(event []byte) error {
	// The check may replace or drop the event, so it skips one that the client has part of.
	var abortErr error
	if s.checkAbort != nil && !s.midEvent() {
		event, abortErr = s.checkAbort(event)
		if len(event) == 0 {
			return abortErr // the check has dropped the event
		}
	}

	// Deliver the event, or what the Resumer makes of it.
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.Resumer == nil || s.oversized {
		s.deliver(event)
		return cmp.Or(s.err, abortErr)
	}
	events, resumerErr := s.Resumer.Receive(event)
	if string(events) == string(event) {
		s.deliver(event) // the usual case needs no second split
	} else {
		s.deliverAll(events)
	}
	return cmp.Or(s.err, resumerErr, abortErr)
}

// midEvent reports whether the client has part of the current event.
func (s *Stream) midEvent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.partSent > 0
}

// forwardPart passes an incomplete event on if it is too long, or if nothing needs it whole.
func (s *Stream) forwardPart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	part := s.splitter.Rest
	tooLong := int64(len(part)) > cmp.Or(s.RewriteLimit, maxHeldEvent)
	forwardingBegun := s.partSent > 0
	if !tooLong && !forwardingBegun && s.needsWholeEvents() {
		return // wait for the rest of the event
	}
	if tooLong {
		if err := s.allowOversized(); err != nil {
			s.end(err)
			return
		}
	}

	// What the steps hold must precede the first part of the event.
	if s.partSent == 0 {
		s.flushSteps()
	}
	s.out = append(s.out, part[s.partSent:]...)

	// Keep only enough of an oversized event to find its end.
	if tooLong {
		s.splitter.Rest = slices.Clone(part[len(part)-dialect.EventOverlap:])
		s.oversized = true
		if s.ending != nil {
			s.ending.last = nil // the previous event is no longer the last, and this one is unknown
		}
	}
	s.partSent = len(s.splitter.Rest)
}

// needsWholeEvents reports whether a step or the client's API needs complete events. It needs mu.
func (s *Stream) needsWholeEvents() bool {
	if s.RewriteLimit > 0 || s.WholeEvents {
		return true
	}
	return s.ending != nil && s.ending.needsWholeEvents()
}

// allowOversized prepares for an event that is too long to hold: the first one ends resumption. It
// returns an error if the stream cannot forward such an event. It needs mu.
func (s *Stream) allowOversized() error {
	if s.RewriteLimit > 0 {
		return fmt.Errorf("an event exceeds %d bytes (gate.limits.kept_body)", s.RewriteLimit)
	}
	if s.Resumer == nil || s.oversized {
		return nil
	}
	held, err := s.Resumer.PassThrough()
	s.deliverAll(held)
	return err
}

// deliver passes one event through the steps, and appends the result to out. It needs mu.
func (s *Stream) deliver(raw []byte) {
	if s.err != nil {
		return
	}
	event := &s.event
	*event = Event{Raw: raw, Sent: s.partSent}
	event.start, event.end = s.framing.Data(raw)
	s.partSent = 0

	for _, step := range s.Steps {
		s.err = step(event)
		if s.err != nil {
			break
		}
	}

	// Leave out the part that forwardPart has already sent.
	unsent := event.Raw[min(event.Sent, len(event.Raw)):]
	s.out = append(s.out, unsent...)
	// Only data postpones a keep-alive, because clients may not count a comment as activity.
	if event.end > event.start {
		s.keepAlive.postpone()
	}
	event.Raw = nil

	// An abort is reported with an error event, which end can deliver only while err is unset.
	if errors.Is(s.err, exchange.ErrAborted) {
		s.err = nil
		s.end(exchange.ErrAborted)
	}
}

// flushSteps passes an empty event through the steps, so that they give up what they hold. It needs
// mu.
func (s *Stream) flushSteps() { s.deliver(nil) }

// deliverAll delivers events that the gate has written or held. It needs mu.
func (s *Stream) deliverAll(events []byte) {
	s.out = slices.Grow(s.out, len(events)) // held output may have megabytes
	for len(events) > 0 {
		length := s.framing.EventEnd(events)
		if length == 0 {
			length = len(events) // the gate's comments have no terminator
		}
		s.deliver(events[:length])
		events = events[length:]
	}
}

// Send delivers the events that produce returns. No keep-alive comes between producing and
// delivering them.
func (s *Stream) Send(produce func() []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deliverAll(produce())
}

// endServer handles the end of a server's stream. The client's stream ends too, unless the Resumer
// finds another server.
func (s *Stream) endServer(err error) {
	if s.Resumer != nil {
		// The Resumer takes over the incomplete event, unless events already bypass it.
		var rest []byte
		if !s.oversized {
			rest = s.splitter.Rest
			s.splitter.Rest = nil
		}
		// This may take long. It runs without mu, so that keep-alives continue.
		err = s.Resumer.ServerEnded(err, rest)
		if err == nil {
			return // another server continues the stream
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end(err)
}

// end ends the stream, with an error event if it is cut. The read error follows that event, so the
// HTTP response is aborted as well. It needs mu.
func (s *Stream) end(cause error) {
	rest := s.splitter.Rest
	midEvent := s.partSent > 0

	// The events decide whether the stream is complete, however its connection has ended.
	var report []byte
	readErr := cause
	if s.ending != nil {
		start, end := s.framing.Data(rest)
		report, readErr = s.ending.finish(cause, rest[start:end], midEvent)
	}

	// Deal with the incomplete event, unless a step has already failed. After a clean end, the
	// client gets it as it is. After a cut, a part that the client already has is terminated, so
	// that the report does not become a part of it.
	if s.err == nil {
		clean := errors.Is(cause, io.EOF) && errors.Is(readErr, io.EOF)
		switch {
		case clean && len(rest) > 0:
			s.deliver(rest)
		case len(report) > 0 && midEvent:
			s.out = append(s.out, s.framing.Terminator()...)
			s.partSent = 0
		}
	}

	// Send the report and what the steps still hold, unless the client is left inside an event.
	// The first step, ending.observe, is only for the server's events, so it is removed.
	if s.ending != nil {
		s.Steps = s.Steps[1:]
	}
	if s.partSent == 0 {
		s.deliverAll(report)
		s.flushSteps()
	}
	s.err = cmp.Or(s.err, readErr)
	s.ending = nil
}

// Close implements io.Closer.
func (s *Stream) Close() error {
	s.mu.Lock()
	s.keepAlive.stop()
	s.err = cmp.Or(s.err, io.ErrClosedPipe)
	s.mu.Unlock()

	if s.Resumer != nil {
		s.Resumer.Close()
	}
	return s.body.Close()
}
