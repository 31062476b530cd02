// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate/gate/internal/aborts"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/sse"
	"github.com/hastate/hastate/internal/base/iolock"
)

// maxHeldEvent limits how much of an incomplete event is held back. A longer event skips the steps.
const maxHeldEvent = 8 << 20

// streamEvent is an event on its way to the client. Its bytes are valid only during a step.
type streamEvent struct {
	// raw is empty if a step has dropped the event, and at the end of the stream.
	raw []byte
	// start and end locate the data in raw.
	start, end int
	// sent is how many bytes the client got while the event was incomplete.
	sent int
}

func (e *streamEvent) data() []byte { return e.raw[e.start:e.end] }

func (e *streamEvent) setData(data []byte) {
	if string(data) != string(e.data()) {
		e.raw, e.end = slices.Concat(e.raw[:e.start], data, e.raw[e.end:]), e.start+len(data)
	}
}

// step inspects or changes an event. After an error the client gets the event as it is, and the stream ends.
type step func(e *streamEvent) error

// rewriting returns a step that replaces the data of each event.
func rewriting(rewrite func(data []byte) []byte) step {
	return func(e *streamEvent) error {
		e.setData(rewrite(e.data()))
		return nil
	}
}

// streamState is what an exchange knows about its response before the eventStream is built.
type streamState struct {
	api streamAPI
	// rewriteIDs is the step of the response store, or the one that signs IDs. It may be nil.
	rewriteIDs step
	// reply takes the keep-alives.
	reply *reply
}

// eventStream is the body of a streamed response. It splits what a server sends into events, once. Each
// passes the check for a hidden abort, then the resumable stream if there is one, and then the steps.
//
// For a known API it forwards only complete events: half an event would make the client fail to parse
// before it reads an error.
type eventStream struct {
	x       *exchange
	framing dialect.Framing
	// body is the current server's response. checkAbort is for its events, and may be nil.
	body       io.ReadCloser
	checkAbort aborts.Check
	splitter   sse.Splitter
	// lost is how body ended, until that has been handled.
	lost error
	// resumable is nil if the response ends with its server.
	resumable *resumable
	// rewriteLimit is the size of the longest event if no event may skip the steps, and otherwise 0.
	rewriteLimit int64

	// mu guards the fields below, which the keep-alive timer uses. It is taken before resumable.mu.
	mu    iolock.Mutex
	steps []step
	// ending is the first step, or nil if the stream cannot carry an error.
	ending *streamEnding
	event  streamEvent
	// sent is how much of the incomplete event was forwarded. oversized is set once an event was too long.
	sent      int
	oversized bool
	// out[read:] is ready for the client, and err follows it.
	out       []byte
	read      int
	err       error
	keepAlive keepAlive
}

// streamEvents replaces the body of a streamed response with its eventStream.
func (g *Gate) streamEvents(x *exchange, res *http.Response) {
	framing, kind := dialect.SSE, res.Header.Get("Content-Type")
	if strings.HasPrefix(kind, "application/x-ndjson") {
		framing = dialect.NDJSON
	} else if !strings.HasPrefix(kind, "text/event-stream") {
		return
	}
	if res.Header.Get("Content-Encoding") != "" || res.StatusCode == http.StatusSwitchingProtocols {
		return
	}
	e := newEventStream(x, x.api, framing, res)
	if res.StatusCode == http.StatusOK {
		if x.alias != "" {
			e.steps, e.rewriteLimit = append(e.steps, rewriting(x.withAlias())), g.cfg.Limits.KeptBody
		}
		if x.rewriteIDs != nil {
			e.steps, e.rewriteLimit = append(e.steps, x.rewriteIDs), g.cfg.Limits.KeptBody
		}
		if x.countsTokens() {
			e.steps = append(e.steps, g.usageStep(x, res))
		}
	}
	if e.rewriteLimit > 0 || x.hideUsage {
		res.Header.Del("Content-Length")
		res.ContentLength = -1
	}
	if x.stream != nil {
		x.stream.start(e)
	}
	res.Body = e
}

func newEventStream(x *exchange, api streamAPI, framing dialect.Framing, res *http.Response) *eventStream {
	e := &eventStream{x: x, framing: framing, splitter: sse.Splitter{End: framing.EventEnd}}
	if e.readFrom(res); api.dialect != nil || api.generic {
		e.ending = &streamEnding{streamAPI: api, x: x}
		e.steps = append(e.steps, e.ending.observe)
	}
	return e
}

// readFrom makes a server's response the source of further events.
func (e *eventStream) readFrom(res *http.Response) {
	e.body, e.checkAbort, e.splitter.Rest = res.Body, aborts.CheckOf(res), nil
}

// Read implements io.Reader. For a resumable stream, it waits for the next server.
func (e *eventStream) Read(p []byte) (int, error) {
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
		if e.lost = cmp.Or(e.splitter.Split(p[:n], e.receive), err); e.resumable != nil && e.resumable.moved() {
			e.lost = errMoved
		} else if len(e.splitter.Rest) > 0 {
			e.forwardPart()
		}
	}
	return 0, nil
}

// take moves output to p. Without any, the reader goes on to wait, and keep-alives may be sent meanwhile.
func (e *eventStream) take(p []byte) (int, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := copy(p, e.out[e.read:])
	if e.read += n; e.read == len(e.out) {
		if e.out, e.read = e.out[:0], 0; cap(e.out) > 2*bufferBytes {
			e.out = nil // it has carried held output
		}
	}
	if e.keepAlive.idle = n == 0 && e.err == nil; n > 0 {
		return n, nil
	}
	return 0, e.err
}

// receive handles a server's event. An error ends that server's stream.
func (e *eventStream) receive(event []byte) (lost error) {
	if e.checkAbort != nil && !e.midEvent() {
		if event, lost = e.checkAbort(event); len(event) == 0 {
			return lost
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.resumable == nil || e.oversized {
		e.deliver(event)
		return cmp.Or(e.err, lost)
	}
	events, err := e.resumable.receive(event)
	if string(events) == string(event) {
		e.deliver(event)
	} else {
		e.deliverAll(events)
	}
	return cmp.Or(e.err, err, lost)
}

// midEvent reports whether the client has part of the current event.
func (e *eventStream) midEvent() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.sent > 0
}

// forwardPart passes an incomplete event on if it is too long, or if nothing needs it whole.
func (e *eventStream) forwardPart() {
	e.mu.Lock()
	defer e.mu.Unlock()
	rest := e.splitter.Rest
	tooLong := int64(len(rest)) > cmp.Or(e.rewriteLimit, maxHeldEvent)
	switch {
	case tooLong && e.rewriteLimit > 0:
		e.end(fmt.Errorf("an event exceeds %d bytes (gate.limits.kept_body)", e.rewriteLimit))
		return
	case tooLong && e.resumable != nil && !e.oversized:
		events, err := e.resumable.passThrough()
		if e.deliverAll(events); err != nil {
			e.end(err)
			return
		}
	case !tooLong && e.sent == 0 && (e.rewriteLimit > 0 || e.x.hideUsage || e.ending != nil && e.ending.needsWholeEvents()):
		return
	}
	if e.sent == 0 {
		e.deliver(nil)
	}
	if e.out = append(e.out, rest[e.sent:]...); tooLong {
		e.splitter.Rest, e.oversized = slices.Clone(rest[len(rest)-sse.Overlap:]), true
		if e.ending != nil {
			e.ending.last = nil
		}
	}
	e.sent = len(e.splitter.Rest)
}

// deliver passes one event through the steps. Without an event, steps give up what they hold. It needs mu.
func (e *eventStream) deliver(raw []byte) {
	if e.err != nil {
		return
	}
	event := &e.event
	*event, e.sent = streamEvent{raw: raw, sent: e.sent}, 0
	event.start, event.end = e.framing.Data(raw)
	for _, step := range e.steps {
		if e.err = step(event); e.err != nil {
			break
		}
	}
	if e.out = append(e.out, event.raw[min(event.sent, len(event.raw)):]...); event.end > event.start {
		e.keepAlive.postpone() // clients may not count a server's comments
	}
	if event.raw = nil; errors.Is(e.err, errAborted) {
		e.err = nil
		e.end(errAborted)
	}
}

// deliverAll delivers events that the gate has written or held. It needs mu.
func (e *eventStream) deliverAll(events []byte) {
	for len(events) > 0 {
		n := cmp.Or(e.framing.EventEnd(events), len(events))
		e.deliver(events[:n])
		events = events[n:]
	}
}

// send delivers the events that produce returns. No keep-alive comes between the two.
func (e *eventStream) send(produce func() []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.deliverAll(produce())
}

// endServer handles the end of a server's stream.
func (e *eventStream) endServer(lost error) {
	if e.resumable != nil {
		var rest []byte
		if !e.oversized {
			rest, e.splitter.Rest = e.splitter.Rest, nil
		}
		if lost = e.resumable.serverEnded(lost, rest); lost == nil {
			return
		}
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	e.end(lost)
}

// end ends the stream, with an error event if it is cut. The read error follows that event, so the HTTP
// response is aborted as well. It needs mu.
func (e *eventStream) end(err error) {
	rest, midEvent, clean := e.splitter.Rest, e.sent > 0, errors.Is(err, io.EOF)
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
		e.out, e.sent = append(e.out, e.framing.Terminator()...), 0
	}
	if e.ending != nil {
		e.steps = e.steps[1:] // the report is not the server's
	}
	if e.sent == 0 {
		e.deliverAll(report)
		e.deliver(nil)
	}
	e.err, e.ending = cmp.Or(e.err, err), nil
}

// Close implements io.Closer.
func (e *eventStream) Close() error {
	e.mu.Lock()
	e.keepAlive.stop()
	e.err = cmp.Or(e.err, io.ErrClosedPipe)
	e.mu.Unlock()
	if e.resumable != nil {
		e.resumable.close()
	}
	return e.body.Close()
}
