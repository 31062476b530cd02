// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/jsonscan"
	"github.com/hastate/hastate/gate/internal/protocol"
)

// maxBatchErrors limits how many requests of a JSON-RPC batch get an error.
const maxBatchErrors = 100

// api describes a streamed response. The zero value is one that cannot carry an error.
type api struct {
	dialect *dialect.Dialect
	// generic is set for server-sent events without a dialect, and jsonRPC if they are JSON-RPC.
	generic, jsonRPC bool
	path             string
	// ids are those of the JSON-RPC requests that the stream responds to.
	ids []json.RawMessage
}

// apiOf identifies the API of a response. The request body must not have been released yet.
func apiOf(x *exchange.Exchange, res *http.Response) api {
	if x.Info.Dialect != nil && x.Info.Dialect.Frames(res) {
		return api{dialect: x.Info.Dialect}
	}
	if !dialect.SSE.Frames(res) {
		return api{}
	}
	a := api{generic: true, path: res.Request.URL.Path}
	request, _ := x.Body.Whole(x.Length) // if it was not kept, the events may still tell
	if !bytes.Contains(request, []byte(`"jsonrpc"`)) {
		return a
	}
	for _, call := range gjson.ParseBytes(request).Array() {
		id := call.Get("id")
		if call.Get("jsonrpc").Exists() && jsonscan.Valid(id.Raw) && len(a.ids) < maxBatchErrors {
			a.jsonRPC = true
			a.ids = append(a.ids, json.RawMessage(id.Raw))
		}
	}
	return a
}

func (a api) framing() dialect.Framing {
	if a.generic {
		return dialect.SSE
	}
	return a.dialect.Framing
}

// progress reports what the data of an event proves: that the stream is complete, that more must
// follow, or neither.
func (a api) progress(data []byte) (complete, incomplete bool) {
	if a.generic {
		return string(data) == "[DONE]", false
	}
	e := a.dialect.Decode(string(data))
	return e.Done, e.Open
}

// errorEvent encodes an error so that the API's SDKs raise it. last is the data of the previous
// event.
func (a api) errorEvent(text string, last []byte) []byte {
	if !a.generic {
		return a.dialect.ErrorEvent(text, last)
	}
	if !a.jsonRPC {
		return fmt.Appendf(nil, "data: %s\n", dialect.ErrorBody(a.path, http.StatusBadGateway, text))
	}
	const internalError = -32603
	// MCP clients fail a call only on a response with its ID. They reject a null ID, but not a
	// missing one.
	response := map[string]any{"jsonrpc": "2.0", "error": map[string]any{"code": internalError, "message": text}}
	var events []byte
	for i := range max(len(a.ids), 1) {
		if i < len(a.ids) {
			response["id"] = a.ids[i]
		}
		events = fmt.Appendf(events, "event: message\ndata: %s\n", jsonscan.Line(response))
	}
	return events
}

// ending follows the events that a client gets, to tell a complete stream from one that was cut.
type ending struct {
	api
	x      *exchange.Exchange
	stream *Stream
	// last is the data of the latest event that had any.
	last []byte
	// drained is set if the latest event was DrainedEvent.
	drained bool
}

func (s *ending) needsWholeEvents() bool { return !s.generic || s.jsonRPC }

// observe is a step. It drops an event that reports an abort, and then returns ErrAborted.
func (s *ending) observe(e *Event) error {
	data := e.Data()
	if len(e.Raw) == 0 {
		return nil
	}
	if s.isAbort(data) {
		*e = Event{}
		return exchange.ErrAborted
	}
	s.drained = string(e.Raw) == protocol.DrainedEvent && e.Sent == 0 && !s.x.FromGate()
	if s.drained {
		*e = Event{}
	} else if len(data) > 0 {
		s.last = append(s.last[:0], data...)
		if s.generic &&
			!s.jsonRPC &&
			bytes.Contains(data, []byte(`"jsonrpc"`)) &&
			gjson.GetBytes(data, "jsonrpc").Exists() {
			s.jsonRPC = true
		}
	}
	return nil
}

// isAbort reports whether an event reports an abort in a way that SDKs take for a normal ending.
// A resumable stream has no such event, and another gate needs to see it.
func (s *ending) isAbort(data []byte) bool {
	switch {
	case s.x.FromGate() || s.stream.Resumer != nil || !s.x.Info.RunsModel || !dialect.MayEnd(data):
		return false
	case s.generic:
		return dialect.Aborted(data)
	}
	return s.dialect.Decode(string(data)).Aborted
}

// finish takes the error that ended the stream, and the data of its incomplete event. midEvent is
// set if the client has part of that. It returns the event that reports a cut, if any, and the
// client's error.
func (s *ending) finish(err error, rest []byte, midEvent bool) ([]byte, error) {
	complete, incomplete := s.progress(s.last)
	if errors.Is(err, io.EOF) {
		if string(rest) == "[DONE]" || jsonscan.ValidBytes(rest) {
			_, incomplete = s.progress(rest) // the final event lacks only its terminator
		}
		if !incomplete || s.x.FromGate() {
			return nil, err
		}
		// Ollama ends an OpenAI stream this way when its runner crashes. So does any server that
		// dies while its response is delimited by the connection.
		err = io.ErrUnexpectedEOF
	} else if complete && !midEvent && !s.x.FromGate() {
		return nil, io.EOF
	}
	drained := s.drained || errors.Is(s.x.Owner.Cause(), exchange.ErrDrained)
	switch ollama := s.framing() == dialect.NDJSON; {
	case ollama && gjson.GetBytes(s.last, "error").Exists(),
		s.x.Result.Fault != nil && len(s.last) > 0 && strings.Contains(s.x.Result.Fault.Event, string(s.last)):
	case !s.x.FromGate(), ollama && drained: // NDJSON has no comments, so the primary's gate reports a drain itself
		event := s.errorEvent(s.reason(err, drained), s.last)
		if s.x.Result.GaveUp {
			event = dialect.WithoutRetry(event)
		}
		return event, err
	case drained && !midEvent:
		return []byte(protocol.DrainedEvent), err
	}
	return nil, err
}

// reason explains to the client why its stream ended with err.
func (s *ending) reason(err error, drained bool) string {
	text := "stream aborted: the primary was lost"
	why := s.x.Result.NotResumed
	switch {
	case drained:
		text = "stream aborted: " + exchange.ErrDrained.Error()
	case errors.Is(err, exchange.ErrAborted):
		text = "stream aborted: " + exchange.ErrAborted.Error()
	case s.x.Result.Fault != nil:
		text = "stream aborted: " + s.x.Result.Fault.Error()
	}
	var f *protocol.Failure
	if errors.As(err, &f) {
		why = f.Reason
	}
	if why != "" {
		text += "; not resumed: " + why
	}
	return "connection lost: " + text // agents decide by these words whether to retry
}
