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

	"github.com/hastate/hastate/gate/internal/sse"
	"github.com/hastate/hastate/gate/resume"
)

// streamFormat is the API in whose format a client learns that its stream was cut.
type streamFormat int

const (
	formatNone  streamFormat = iota // not a stream that can carry an error
	formatOther                     // server-sent events of an unknown API
	formatOpenAI
	formatResponses
	formatAnthropic
	formatOllama
	formatJSONRPC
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

// streamAPI describes a streamed response.
type streamAPI struct {
	format streamFormat
	path   string
	// ids are those of the JSON-RPC requests that the stream responds to.
	ids []json.RawMessage
}

// streamAPIOf identifies the API of a response. The request body must not have been released yet.
func streamAPIOf(x *exchange, res *http.Response) streamAPI {
	api := streamAPI{path: res.Request.URL.Path}
	switch {
	case strings.HasPrefix(res.Header.Get("Content-Type"), "application/x-ndjson"):
		if strings.Contains(api.path, "/api/") && res.ContentLength < 0 && res.Header.Get("Content-Encoding") == "" {
			api.format = formatOllama
		}
	case !eventStream(res):
	case resume.Completion(api.path):
		api.format = formatOpenAI
	case strings.HasSuffix(api.path, "/responses") || strings.Contains(api.path, "/v1/responses/"):
		api.format = formatResponses
	case strings.HasSuffix(api.path, "/v1/messages"):
		api.format = formatAnthropic
	default:
		api.format = formatOther
		request, _ := x.body.whole(res.Request.ContentLength) // if it was not kept, the events may still tell
		if !bytes.Contains(request, []byte(`"jsonrpc"`)) {
			break
		}
		for _, call := range gjson.ParseBytes(request).Array() {
			id := call.Get("id")
			if call.Get("jsonrpc").Exists() && gjson.Valid(id.Raw) && len(api.ids) < maxBatchErrors {
				api.format, api.ids = formatJSONRPC, append(api.ids, json.RawMessage(id.Raw))
			}
		}
	}
	return api
}

// progress reports what the data of an event proves: that the stream is complete, that more must
// follow, or neither.
func (a streamAPI) progress(data []byte) (complete, incomplete bool) {
	if !gjson.ValidBytes(data) {
		return string(data) == "[DONE]", false
	}
	event := gjson.ParseBytes(data)
	switch kind := event.Get("type").Str; a.format {
	case formatOpenAI:
		choice := event.Get("choices.0")
		return false, choice.Exists() && choice.Get("finish_reason").Str == "" && event.Get("usage.completion_tokens").Int() == 0
	case formatResponses:
		complete = kind == "response.completed" || kind == "response.incomplete" || kind == "response.failed"
		return complete, kind == "response.created" || kind == "response.in_progress" || strings.HasPrefix(kind, "response.") && strings.Count(kind, ".") > 1
	case formatAnthropic:
		return kind == "message_stop", kind == "message_start" || strings.HasPrefix(kind, "content_block_")
	case formatOllama:
		return event.Get("done").Bool() || event.Get("status").Str == "success", event.Get("done").Raw == "false"
	default:
		return false, false
	}
}

// errorEvent encodes an error so that the API's SDKs raise it. last is the data of the previous event.
func (a streamAPI) errorEvent(text string, last []byte) []byte {
	type object = map[string]any
	detail := object{"message": text, "type": "server_error", "param": nil, "code": "primary_unavailable"}
	switch a.format {
	case formatOpenAI:
		return fmt.Appendf(nil, "data: %s\n", jsonLine(object{"error": detail}))
	case formatResponses:
		// The API defines the flat fields, but the SDKs raise only on "error".
		return fmt.Appendf(nil, "event: error\ndata: %s\n", jsonLine(object{
			"type": "error", "message": text, "param": nil, "code": detail["code"], "error": detail,
			"sequence_number": gjson.GetBytes(last, "sequence_number").Int() + 1,
		}))
	case formatAnthropic:
		detail["type"] = "api_error"
		return fmt.Appendf(nil, "event: error\ndata: %s\n", jsonLine(object{"type": "error", "error": detail}))
	case formatOllama:
		return jsonLine(object{"error": text})
	case formatJSONRPC:
		const internalError = -32603
		// MCP clients fail a call only on a response with its ID. They reject a null ID, but not a missing one.
		response := object{"jsonrpc": "2.0", "error": object{"code": internalError, "message": text}}
		var events []byte
		for i := range max(len(a.ids), 1) {
			if i < len(a.ids) {
				response["id"] = a.ids[i]
			}
			events = fmt.Appendf(events, "event: message\ndata: %s\n", jsonLine(response))
		}
		return events
	default:
		return fmt.Appendf(nil, "data: %s\n", content(a.path, http.StatusBadGateway, text))
	}
}

// reportErrors returns src with an error event added if it is cut. The read error follows the event,
// so the HTTP response is aborted as well.
func (a streamAPI) reportErrors(src io.Reader, x *exchange) io.Reader {
	if a.format == formatNone {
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
}

// Read implements io.Reader.
func (s *streamReader) Read(p []byte) (int, error) {
	for s.out.Len() == 0 && s.err == nil && len(p) > 0 {
		n, err := s.src.Read(p)
		if s.accept(p[:n]); err != nil {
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
	for n := s.eventEnd(rest[from:]); n > 0; n = s.eventEnd(rest) {
		event := rest[:from+n]
		if s.drained = string(event) == drainedEvent && s.sent == 0 && !s.x.peer; !s.drained {
			s.out.Write(event[s.sent:])
		}
		if data := s.data(event); len(data) > 0 {
			s.last = append(s.last[:0], data...)
			if s.format == formatOther && bytes.Contains(data, []byte(`"jsonrpc"`)) && gjson.GetBytes(data, "jsonrpc").Exists() {
				s.format = formatJSONRPC
			}
		}
		rest, from, s.sent = rest[len(event):], 0, 0
	}
	if s.format == formatOther || s.sent > 0 || len(rest) > maxHeldEvent {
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

func (s *streamReader) eventEnd(p []byte) int {
	if s.format == formatOllama {
		return bytes.IndexByte(p, '\n') + 1
	}
	return sse.EventEnd(p)
}

func (s *streamReader) data(event []byte) []byte {
	if s.format != formatOllama {
		start, end := sse.Data(event)
		event = event[start:end]
	}
	return bytes.TrimSpace(event)
}

// finish handles the error that ended the source, and returns the one for the client.
func (s *streamReader) finish(err error) error {
	complete, incomplete := s.progress(s.last)
	if errors.Is(err, io.EOF) {
		if data := s.data(s.partial); string(data) == "[DONE]" || gjson.ValidBytes(data) {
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
	switch ollama := s.format == formatOllama; {
	case ollama && gjson.GetBytes(s.last, "error").Exists():
	case !s.x.peer, ollama && drained: // NDJSON has no comments, so the primary's gate reports a drain itself
		if s.sent > 0 && ollama {
			s.out.WriteString("\n")
		} else if s.sent > 0 {
			s.out.WriteString("\n\n")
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
	if drained {
		text = "stream aborted: " + errDrained.Error()
	}
	var f *failure
	if errors.As(err, &f) {
		why = f.reason
	}
	if why != "" {
		text += "; not resumed: " + why
	}
	return text
}
