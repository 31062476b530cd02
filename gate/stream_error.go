// SPDX-License-Identifier: Apache-2.0

package gate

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
	"github.com/hastate/hastate/gate/internal/jsonscan"
)

const (
	// maxBatchErrors limits how many requests of a JSON-RPC batch get an error.
	maxBatchErrors = 100
	// drainedEvent is a comment by which the primary's gate tells the client's gate that the drain timeout
	// cuts the stream. The client's gate removes it; an older one passes it on, and clients ignore it.
	drainedEvent = ": drained\n\n"
)

// streamAPI describes a streamed response. The zero value is one that cannot carry an error.
type streamAPI struct {
	dialect *dialect.Dialect
	// generic is set for server-sent events without a dialect, and jsonRPC if they are JSON-RPC.
	generic, jsonRPC bool
	path             string
	// ids are those of the JSON-RPC requests that the stream responds to.
	ids []json.RawMessage
}

// streamAPIOf identifies the API of a response. The request body must not have been released yet.
func streamAPIOf(x *exchange, res *http.Response) streamAPI {
	if x.Dialect != nil && x.Dialect.Frames(res) {
		return streamAPI{dialect: x.Dialect}
	} else if !dialect.SSE.Frames(res) {
		return streamAPI{}
	}
	api := streamAPI{generic: true, path: res.Request.URL.Path}
	request, _ := x.body.whole(x.length) // if it was not kept, the events may still tell
	if !bytes.Contains(request, []byte(`"jsonrpc"`)) {
		return api
	}
	for _, call := range gjson.ParseBytes(request).Array() {
		id := call.Get("id")
		if call.Get("jsonrpc").Exists() && jsonscan.Valid(id.Raw) && len(api.ids) < maxBatchErrors {
			api.jsonRPC, api.ids = true, append(api.ids, json.RawMessage(id.Raw))
		}
	}
	return api
}

func (a streamAPI) framing() dialect.Framing {
	if a.generic {
		return dialect.SSE
	}
	return a.dialect.Framing
}

// progress reports what the data of an event proves: that the stream is complete, that more must
// follow, or neither.
func (a streamAPI) progress(data []byte) (complete, incomplete bool) {
	if a.generic {
		return string(data) == "[DONE]", false
	}
	e := a.dialect.Decode(string(data))
	return e.Done, e.Open
}

// errorEvent encodes an error so that the API's SDKs raise it. last is the data of the previous event.
func (a streamAPI) errorEvent(text string, last []byte) []byte {
	if !a.generic {
		return a.dialect.ErrorEvent(text, last)
	} else if !a.jsonRPC {
		return fmt.Appendf(nil, "data: %s\n", dialect.ErrorBody(a.path, http.StatusBadGateway, text))
	}
	const internalError = -32603
	// MCP clients fail a call only on a response with its ID. They reject a null ID, but not a missing one.
	response := map[string]any{"jsonrpc": "2.0", "error": map[string]any{"code": internalError, "message": text}}
	var events []byte
	for i := range max(len(a.ids), 1) {
		if i < len(a.ids) {
			response["id"] = a.ids[i]
		}
		events = fmt.Appendf(events, "event: message\ndata: %s\n", jsonLine(response))
	}
	return events
}

// streamEnding follows the events that a client gets, to tell a complete stream from one that was cut.
type streamEnding struct {
	streamAPI
	x *exchange
	// last is the data of the latest event that had any.
	last []byte
	// drained is set if the latest event was drainedEvent.
	drained bool
}

func (s *streamEnding) needsWholeEvents() bool { return !s.generic || s.jsonRPC }

// observe is a step. It drops an event that admits to an abort, and then returns errAborted.
func (s *streamEnding) observe(e *streamEvent) error {
	data := e.data()
	if len(e.raw) == 0 {
		return nil
	} else if s.isAbort(data) {
		*e = streamEvent{}
		return errAborted
	}
	if s.drained = string(e.raw) == drainedEvent && e.sent == 0 && !s.x.peer; s.drained {
		*e = streamEvent{}
	} else if len(data) > 0 {
		s.last = append(s.last[:0], data...)
		if s.generic && !s.jsonRPC && bytes.Contains(data, []byte(`"jsonrpc"`)) && gjson.GetBytes(data, "jsonrpc").Exists() {
			s.jsonRPC = true
		}
	}
	return nil
}

var errAborted = errors.New("the model server aborted the request")

// isAbort reports whether an event admits to an abort in a way that SDKs take for a normal ending.
// A resumable stream has no such event, and another gate needs to see it.
func (s *streamEnding) isAbort(data []byte) bool {
	switch {
	case s.x.peer || s.x.stream != nil || !s.x.RunsModel || !dialect.MayEnd(data):
		return false
	case s.generic:
		return dialect.Aborted(data)
	}
	return s.dialect.Decode(string(data)).Aborted
}

// finish takes the error that ended the stream, and the data of its incomplete event. midEvent is set if
// the client has part of that. It returns the event that reports a cut, if any, and the client's error.
func (s *streamEnding) finish(err error, rest []byte, midEvent bool) ([]byte, error) {
	complete, incomplete := s.progress(s.last)
	if errors.Is(err, io.EOF) {
		if string(rest) == "[DONE]" || jsonscan.ValidBytes(rest) {
			_, incomplete = s.progress(rest) // the final event lacks only its terminator
		}
		if !incomplete || s.x.peer {
			return nil, err
		}
		// Ollama ends an OpenAI stream this way when its runner crashes. So does any server that dies
		// while its response is delimited by the connection.
		err = io.ErrUnexpectedEOF
	} else if complete && !midEvent && !s.x.peer {
		return nil, io.EOF
	}
	drained := s.drained || errors.Is(s.x.why(), errDrained)
	switch ollama := s.framing() == dialect.NDJSON; {
	case ollama && gjson.GetBytes(s.last, "error").Exists(), s.x.fault != nil && len(s.last) > 0 && strings.Contains(s.x.fault.Event, string(s.last)):
	case !s.x.peer, ollama && drained: // NDJSON has no comments, so the primary's gate reports a drain itself
		return s.errorEvent(s.reason(err, drained), s.last), err
	case drained && !midEvent:
		return []byte(drainedEvent), err
	}
	return nil, err
}

// reason explains to the client why its stream ended with err.
func (s *streamEnding) reason(err error, drained bool) string {
	text, why := "stream aborted: the primary was lost", s.x.refused
	switch {
	case drained:
		text = "stream aborted: " + errDrained.Error()
	case errors.Is(err, errAborted):
		text = "stream aborted: " + errAborted.Error()
	case s.x.fault != nil:
		text = "stream aborted: " + s.x.fault.Error()
	}
	var f *failure
	if errors.As(err, &f) {
		why = f.reason
	}
	if why != "" {
		text += "; not resumed: " + why
	}
	return "connection lost: " + text // agents decide by these words whether to retry
}
