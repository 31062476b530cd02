// SPDX-License-Identifier: Apache-2.0

// Package stream splits a streamed response into events, once, and passes each through a list of
// steps.
package stream

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/gate/internal/aborts"
	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/sse"
	"github.com/hastate/hastate/internal/base/iolock"
)

// maxHeldEvent limits how much of an incomplete event is held back. A longer event skips the steps.
const maxHeldEvent = 8 << 20

// Event is an event on its way to the client. Its bytes are valid only during a step.
type Event struct {
	// Raw is empty at the end of the stream, and if a step has dropped the event with *e = Event{}.
	Raw []byte
	// start and end locate the data in Raw.
	start, end int
	// Sent is how many bytes the client got while the event was incomplete.
	Sent int
}

// Data returns the event's first data line or its NDJSON line, without surrounding space.
func (e *Event) Data() []byte { return e.Raw[e.start:e.end] }

// SetData replaces what Data returns.
func (e *Event) SetData(data []byte) {
	if string(data) != string(e.Data()) {
		e.Raw = slices.Concat(e.Raw[:e.start], data, e.Raw[e.end:])
		e.end = e.start + len(data)
	}
}

// Step inspects or changes an event. It also gets empty events, to flush what it holds. A step that
// changes data needs Stream.RewriteLimit. After an error the client gets the event as it is, and
// the stream ends.
type Step func(e *Event) error

// Rewriting returns a step that replaces the data of each event.
func Rewriting(rewrite func(data []byte) []byte) Step {
	return func(e *Event) error {
		e.SetData(rewrite(e.Data()))
		return nil
	}
}

// Resumer makes a stream outlive its server.
type Resumer interface {
	// Receive returns the client's events for one of the server. An error ends that server's
	// stream.
	Receive(event []byte) ([]byte, error)
	// PassThrough gives up resumption, and returns the held events.
	PassThrough() ([]byte, error)
	// Moved reports whether the stream is leaving its server.
	Moved() bool
	// ServerEnded returns nil once it has called SetSource with the next server's response, and
	// otherwise the error that ends the stream. rest is the last server's incomplete event.
	ServerEnded(lost error, rest []byte) error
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
	// stream. With WholeEvents alone, an event over maxHeldEvent skips the steps.
	RewriteLimit int64
	WholeEvents  bool

	framing dialect.Framing
	// write sends bytes to the client at once.
	write func([]byte) error
	// body is the current server's response. checkAbort is for its events, and may be nil.
	body       io.ReadCloser
	checkAbort aborts.Check
	splitter   sse.Splitter
	// lost is how body ended, until that has been handled.
	lost error

	// mu guards Steps and the fields below, which the keep-alive timer uses. It is taken before the
	// Resumer's locks.
	mu iolock.Mutex
	// ending is the first step, or nil if the stream cannot carry an error.
	ending *ending
	event  Event
	// sent is how much of the incomplete event was forwarded. oversized is set once an event was
	// too long.
	sent      int
	oversized bool
	// out[read:] is ready for the client, and err follows it.
	out       []byte
	read      int
	err       error
	keepAlive keepAlive
}

// New returns nil unless res is a stream that the gate can read. The request's body must not have
// been released.
func New(x *exchange.Exchange, res *http.Response, write func([]byte) error) *Stream {
	framing := dialect.SSE
	kind := res.Header.Get("Content-Type")
	if strings.HasPrefix(kind, "application/x-ndjson") {
		framing = dialect.NDJSON
	} else if !strings.HasPrefix(kind, "text/event-stream") {
		return nil
	}
	if res.Header.Get("Content-Encoding") != "" || res.StatusCode == http.StatusSwitchingProtocols {
		return nil
	}
	return newStream(x, apiOf(x, res), framing, res, write)
}

func newStream(
	x *exchange.Exchange,
	a api,
	framing dialect.Framing,
	res *http.Response,
	write func([]byte) error,
) *Stream {
	e := &Stream{framing: framing, write: write, splitter: sse.Splitter{End: framing.EventEnd}}
	e.SetSource(res)
	if a.dialect != nil || a.generic {
		e.ending = &ending{api: a, x: x, stream: e}
		e.Steps = append(e.Steps, e.ending.observe)
	}
	return e
}

// Source returns the current server's response body.
func (e *Stream) Source() io.ReadCloser { return e.body }

// Unread is how many bytes wait for the client. Only the Resumer's Receive and PassThrough may call
// it.
func (e *Stream) Unread() int { return len(e.out) }

// SetSource makes a server's response the source of further events.
func (e *Stream) SetSource(res *http.Response) {
	e.body, e.checkAbort, e.splitter.Rest = res.Body, aborts.CheckOf(res), nil
}

// Read implements io.Reader. For a resumable stream, it waits for the next server.
func (e *Stream) Read(p []byte) (int, error) {
	for len(p) > 0 {
		if n, err := e.take(p); n > 0 || err != nil {
			return n, err
		}
		if lost := e.lost; lost != nil {
			e.lost = nil
			e.endServer(lost)
			continue
		}
		n, err := e.body.Read(p)
		e.lost = cmp.Or(e.splitter.Split(p[:n], e.receive), err)
		if e.Resumer != nil && e.Resumer.Moved() {
			e.lost = exchange.ErrMoved
		} else if len(e.splitter.Rest) > 0 {
			e.forwardPart()
		}
	}
	return 0, nil
}

// take moves output to p. Without any, the reader goes on to wait, and keep-alives may be sent
// meanwhile.
func (e *Stream) take(p []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := copy(p, e.out[e.read:])
	e.read += n
	if e.read == len(e.out) {
		e.out = e.out[:0]
		e.read = 0
		if cap(e.out) > 2*buffer.CopyBytes {
			e.out = nil // it has carried held output
		}
	}
	e.keepAlive.idle = n == 0 && e.err == nil
	if n > 0 {
		return n, nil
	}
	return 0, e.err
}

// receive handles a server's event. An error ends that server's stream.
func (e *Stream) receive(event []byte) (lost error) {
	if e.checkAbort != nil && !e.midEvent() {
		if event, lost = e.checkAbort(event); len(event) == 0 {
			return lost
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.Resumer == nil || e.oversized {
		e.deliver(event)
		return cmp.Or(e.err, lost)
	}
	events, err := e.Resumer.Receive(event)
	if string(events) == string(event) {
		e.deliver(event)
	} else {
		e.deliverAll(events)
	}
	return cmp.Or(e.err, err, lost)
}

// midEvent reports whether the client has part of the current event.
func (e *Stream) midEvent() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sent > 0
}

// forwardPart passes an incomplete event on if it is too long, or if nothing needs it whole.
func (e *Stream) forwardPart() {
	e.mu.Lock()
	defer e.mu.Unlock()
	rest := e.splitter.Rest
	tooLong := int64(len(rest)) > cmp.Or(e.RewriteLimit, maxHeldEvent)
	switch {
	case tooLong && e.RewriteLimit > 0:
		e.end(fmt.Errorf("an event exceeds %d bytes (gate.limits.kept_body)", e.RewriteLimit))
		return
	case tooLong && e.Resumer != nil && !e.oversized:
		events, err := e.Resumer.PassThrough()
		e.deliverAll(events)
		if err != nil {
			e.end(err)
			return
		}
	case !tooLong &&
		e.sent == 0 &&
		(e.RewriteLimit > 0 || e.WholeEvents || e.ending != nil && e.ending.needsWholeEvents()):
		return
	}
	if e.sent == 0 {
		e.deliver(nil)
	}
	e.out = append(e.out, rest[e.sent:]...)
	if tooLong {
		e.splitter.Rest = slices.Clone(rest[len(rest)-sse.Overlap:])
		e.oversized = true
		if e.ending != nil {
			e.ending.last = nil
		}
	}
	e.sent = len(e.splitter.Rest)
}

// deliver passes one event through the steps. Without an event, steps give up what they hold. It
// needs mu.
func (e *Stream) deliver(raw []byte) {
	if e.err != nil {
		return
	}
	event := &e.event
	*event = Event{Raw: raw, Sent: e.sent}
	e.sent = 0
	event.start, event.end = e.framing.Data(raw)
	for _, step := range e.Steps {
		e.err = step(event)
		if e.err != nil {
			break
		}
	}
	e.out = append(e.out, event.Raw[min(event.Sent, len(event.Raw)):]...)
	if event.end > event.start {
		e.keepAlive.postpone() // clients may not count a server's comments
	}
	event.Raw = nil
	if errors.Is(e.err, exchange.ErrAborted) {
		e.err = nil
		e.end(exchange.ErrAborted)
	}
}

// deliverAll delivers events that the gate has written or held. It needs mu.
func (e *Stream) deliverAll(events []byte) {
	for len(events) > 0 {
		n := cmp.Or(e.framing.EventEnd(events), len(events))
		e.deliver(events[:n])
		events = events[n:]
	}
}

// Send delivers the events that produce returns. No keep-alive comes between the two.
func (e *Stream) Send(produce func() []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.deliverAll(produce())
}

// endServer handles the end of a server's stream.
func (e *Stream) endServer(lost error) {
	if e.Resumer != nil {
		var rest []byte
		if !e.oversized {
			rest = e.splitter.Rest
			e.splitter.Rest = nil
		}
		if lost = e.Resumer.ServerEnded(lost, rest); lost == nil {
			return
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.end(lost)
}

// end ends the stream, with an error event if it is cut. The read error follows that event, so the
// HTTP response is aborted as well. It needs mu.
func (e *Stream) end(err error) {
	rest := e.splitter.Rest
	midEvent := e.sent > 0
	clean := errors.Is(err, io.EOF)
	var report []byte
	if e.ending != nil {
		start, end := e.framing.Data(rest)
		report, err = e.ending.finish(err, rest[start:end], midEvent)
	}
	switch {
	case e.err != nil:
	case clean && errors.Is(err, io.EOF) && len(rest) > 0:
		e.deliver(rest)
	case len(report) > 0 && midEvent:
		e.out = append(e.out, e.framing.Terminator()...)
		e.sent = 0
	}
	if e.ending != nil {
		e.Steps = e.Steps[1:] // the report is not the server's
	}
	if e.sent == 0 {
		e.deliverAll(report)
		e.deliver(nil)
	}
	e.err = cmp.Or(e.err, err)
	e.ending = nil
}

// Close implements io.Closer.
func (e *Stream) Close() error {
	e.mu.Lock()
	e.keepAlive.stop()
	e.err = cmp.Or(e.err, io.ErrClosedPipe)
	e.mu.Unlock()
	if e.Resumer != nil {
		e.Resumer.Close()
	}
	return e.body.Close()
}
