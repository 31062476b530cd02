// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"bytes"
	"errors"
	"io"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/jsonscan"
	"github.com/hastate/hastate/internal/gate/protocol"
)

// ending follows the events that a client gets, to tell a complete stream from one that was cut.
// Stream.mu guards it.
type ending struct {
	api
	request *exchange.Exchange
	stream  *Stream
	// last is the data of the latest event that had any.
	last []byte
	// drained is set if the latest event was protocol.DrainedEvent.
	drained bool
}

// observe is the stream's first step. It drops an event that reports an abort, and then returns
// exchange.ErrAborted.
func (e *ending) observe(event *Event) error {
	if len(event.Raw) == 0 {
		return nil
	}
	data := event.Data()
	if e.isError(data) {
		e.request.Result.EndedInError = true
	}
	if e.isAbort(data) {
		*event = Event{}
		return exchange.ErrAborted
	}

	// The server's gate announces a drain with a comment. The client's gate notes and removes that,
	// unless the client already has a part of it.
	e.drained = string(event.Raw) == protocol.DrainedEvent && event.Sent == 0 && !e.request.FromGate()
	if e.drained {
		*event = Event{}
		return nil
	}

	// Remember the last data, by which finish tells whether the stream was cut.
	if len(data) == 0 {
		return nil
	}
	e.last = append(e.last[:0], data...)
	if e.generic && !e.jsonRPC {
		e.jsonRPC = isJSONRPC(data)
	}
	return nil
}

// isError reports whether an event says that its server has failed.
func (e *ending) isError(data []byte) bool {
	mayBeError := bytes.Contains(data, []byte(`"error"`)) || bytes.Contains(data, []byte(`"abort"`))
	return mayBeError && !e.generic && e.dialect.Decode(string(data)).Fault
}

// isAbort reports whether an event reports an abort in a way that SDKs take for a normal ending.
func (e *ending) isAbort(data []byte) bool {
	// Another gate needs to see the event, and a Resumer has already removed it.
	if e.request.FromGate() || e.stream.Resumer != nil {
		return false
	}
	if !e.request.Info.RunsModel || !dialect.MayEnd(data) {
		return false
	}
	if e.generic {
		return dialect.Aborted(data)
	}
	return e.dialect.Decode(string(data)).Aborted
}

// finish decides whether a stream was cut. err ended the server's response, and is io.EOF if that
// ended in order. rest is the data of its incomplete event, and midEvent is set if the client has
// part of that. finish returns the event that reports a cut, if any, and the error for the stream's
// reader, where io.EOF means success.
func (e *ending) finish(err error, rest []byte, midEvent bool) ([]byte, error) {
	sawLastEvent, needsMore := e.progress(e.last)
	forClient := !e.request.FromGate()

	// A broken connection does not matter to a client that has the whole stream.
	if !errors.Is(err, io.EOF) {
		if sawLastEvent && !midEvent && forClient {
			return nil, io.EOF
		}
		return e.reportCut(err, midEvent), err
	}

	// A clean end is a cut if the last event requires another. Ollama ends an OpenAI stream this
	// way when its runner crashes. So does any server that dies while its response is delimited by
	// the connection.
	if string(rest) == "[DONE]" || jsonscan.ValidBytes(rest) {
		_, needsMore = e.progress(rest) // the final event lacks only its terminator
	}
	if needsMore {
		e.request.Result.EndedInError = true
	}
	if needsMore && forClient {
		return e.reportCut(io.ErrUnexpectedEOF, midEvent), io.ErrUnexpectedEOF
	}
	return nil, err
}

// reportCut returns the event that reports a stream that err has cut, or nil if this gate sends
// none.
func (e *ending) reportCut(err error, midEvent bool) []byte {
	drained := e.drained || errors.Is(e.request.Owner.Cause(), exchange.ErrDrained)
	if e.lastWasError() {
		return nil
	}

	// The client's gate writes the error event. The server's gate does so only for a drain in
	// NDJSON, which has no comments with which to tell the other gate.
	forClient := !e.request.FromGate()
	ndjsonDrain := drained && e.framing() == dialect.NDJSON
	if forClient || ndjsonDrain {
		event := e.errorEvent(e.reason(err, drained), e.last)
		if e.request.Result.GaveUp {
			event = dialect.WithoutRetry(event)
		}
		return event
	}

	// Tell the client's gate of a drain with a comment, which fits only between events.
	if drained && !midEvent {
		return []byte(protocol.DrainedEvent)
	}
	return nil
}

// lastWasError reports whether the latest event has already reported an error.
func (e *ending) lastWasError() bool {
	if e.framing() == dialect.NDJSON && gjson.GetBytes(e.last, "error").Exists() {
		return true
	}

	// The Resumer may have passed on the server's own error event.
	fault := e.request.Result.Fault
	return fault != nil && len(e.last) > 0 && strings.Contains(fault.Event, string(e.last))
}

// reason explains to the client why its stream ended with err.
func (e *ending) reason(err error, drained bool) string {
	result := &e.request.Result
	text := "stream aborted: the " + e.request.ServerNoun() + " was lost"
	switch {
	case drained:
		text = "stream aborted: " + exchange.ErrDrained.Error()
	case errors.Is(err, exchange.ErrAborted):
		text = "stream aborted: " + exchange.ErrAborted.Error()
	case result.Fault != nil:
		text = "stream aborted: " + result.Fault.Error()
	}

	// Add why no other server has continued it.
	notResumed := result.NotResumed
	if failure, ok := errors.AsType[*protocol.Failure](err); ok {
		notResumed = failure.Reason
	}
	if notResumed != "" {
		text += "; not resumed: " + notResumed
	}
	return "connection lost: " + text // agents decide by these words whether to retry
}
