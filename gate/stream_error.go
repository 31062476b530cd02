// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/jsonscan"
)

const (
	// maxHeldEvent limits how much of an incomplete event is held back.
	maxHeldEvent = 1 << 20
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

// reportErrors returns src with an error event added if it is cut. The read error follows the event,
// so the HTTP response is aborted as well.
func (a streamAPI) reportErrors(src io.Reader, x *exchange) io.Reader {
	if a.dialect == nil && !a.generic {
		return src
	}
	return &streamReader{streamAPI: a, src: src, x: x}
}

// streamReader forwards a stream. For a known API it forwards only complete events: half an event
// would make the client fail to parse before it reads the error.
type streamReader struct {
	streamAPI
	src io.Reader
	x   *exchange
	// out is ready for the client, and err follows it.
	out bytes.Buffer
	err error
	// partial is the incomplete event, of which sent bytes were forwarded.
	partial []byte
	sent    int
	// last is the data of the latest event that had any.
	last []byte
	// drained is set if the latest event was drainedEvent.
	drained bool
	// aborted is set once an event has admitted to an abort. That event and all later ones are dropped.
	aborted bool
}

// Read implements io.Reader.
func (s *streamReader) Read(p []byte) (int, error) {
	for s.out.Len() == 0 && s.err == nil && len(p) > 0 {
		n, err := s.src.Read(p)
		if s.accept(p[:n]); s.aborted {
			s.err = s.finish(errAborted)
		} else if err != nil {
			s.err = s.finish(err)
		}
	}
	if s.out.Len() == 0 {
		return 0, s.err
	}
	return s.out.Read(p)
}

// accept splits p into events and queues them for the client.
func (s *streamReader) accept(p []byte) {
	const overlap = len("\n\r") // the part of an event's terminator that an earlier read may hold
	from := max(0, len(s.partial)-overlap)
	s.partial = append(s.partial, p...)
	rest := s.partial
	for n := s.framing().EventEnd(rest[from:]); n > 0; n = s.framing().EventEnd(rest) {
		event := rest[:from+n]
		if s.aborted = s.isAbort(s.data(event)); s.aborted {
			return
		}
		if s.drained = string(event) == drainedEvent && s.sent == 0 && !s.x.peer; !s.drained {
			s.out.Write(event[s.sent:])
		}
		if data := s.data(event); len(data) > 0 {
			s.last = append(s.last[:0], data...)
			if s.generic && !s.jsonRPC && bytes.Contains(data, []byte(`"jsonrpc"`)) && gjson.GetBytes(data, "jsonrpc").Exists() {
				s.jsonRPC = true
			}
		}
		rest, from, s.sent = rest[len(event):], 0, 0
	}
	if s.generic && !s.jsonRPC || s.sent > 0 || len(rest) > maxHeldEvent {
		s.out.Write(rest[s.sent:])
		if len(rest) > maxHeldEvent {
			rest, s.last = rest[len(rest)-overlap:], nil
		}
		s.sent = len(rest)
	}
	if len(rest) < len(s.partial) {
		s.partial = append(s.partial[:0], rest...)
	}
}

var errAborted = errors.New("the model server aborted the request")

// isAbort reports whether an event admits to an abort in a way that SDKs take for a normal ending.
// A resumable stream has no such event, and another gate needs to see it.
func (s *streamReader) isAbort(data []byte) bool {
	switch {
	case s.x.peer || s.x.stream != nil || !s.x.RunsModel || !dialect.MayEnd(data):
		return false
	case s.generic:
		return dialect.Aborted(data)
	}
	return s.dialect.Decode(string(data)).Aborted
}

func (s *streamReader) data(event []byte) []byte {
	start, end := s.framing().Data(event)
	return event[start:end]
}

// finish handles the error that ended the source, and returns the one for the client.
func (s *streamReader) finish(err error) error {
	complete, incomplete := s.progress(s.last)
	if errors.Is(err, io.EOF) {
		if data := s.data(s.partial); string(data) == "[DONE]" || jsonscan.ValidBytes(data) {
			_, incomplete = s.progress(data) // the final event lacks only its terminator
		}
		if !incomplete || s.x.peer {
			s.out.Write(s.partial[s.sent:])
			return err
		}
		// Ollama ends an OpenAI stream this way when its runner crashes. So does any server that dies
		// while its response is delimited by the connection.
		err = io.ErrUnexpectedEOF
	} else if complete && s.sent == 0 && !s.x.peer {
		return io.EOF
	}
	drained := s.drained || errors.Is(s.x.why(), errDrained)
	switch ollama := s.framing() == dialect.NDJSON; {
	case ollama && gjson.GetBytes(s.last, "error").Exists(), s.x.fault != nil && bytes.Equal(s.last, s.data([]byte(s.x.fault.Event))) && len(s.last) > 0:
	case !s.x.peer, ollama && drained: // NDJSON has no comments, so the primary's gate reports a drain itself
		if s.sent > 0 {
			s.out.WriteString(s.framing().Terminator())
		}
		s.out.Write(s.errorEvent(s.reason(err, drained), s.last))
	case drained && s.sent == 0:
		s.out.WriteString(drainedEvent)
	}
	return err
}

// reason explains to the client why its stream ended with err.
func (s *streamReader) reason(err error, drained bool) string {
	text, why := "stream aborted: the primary was lost", s.x.refused
	switch {
	case drained:
		text = "stream aborted: " + errDrained.Error()
	case s.aborted:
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
