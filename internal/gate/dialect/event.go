// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"bytes"
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// Framing is how a stream is divided into events.
type Framing int

// The framings: server-sent events, and one JSON value per line.
const (
	SSE Framing = iota
	NDJSON
)

// Frames reports whether a response is a stream with this framing that can be read in transit.
func (f Framing) Frames(res *http.Response) bool {
	contentType := "text/event-stream"
	if f == NDJSON {
		contentType = "application/x-ndjson"
	}
	return strings.HasPrefix(res.Header.Get("Content-Type"), contentType) &&
		res.ContentLength < 0 &&
		res.Header.Get("Content-Encoding") == ""
}

// Terminator ends an event.
func (f Framing) Terminator() string {
	if f == NDJSON {
		return "\n"
	}
	return "\n\n"
}

// EventEnd returns the length of the first event in p, or 0 if it is incomplete.
func (f Framing) EventEnd(p []byte) int {
	if f == NDJSON {
		return bytes.IndexByte(p, '\n') + 1
	}
	return EventEnd(p)
}

// Data returns the bounds of an event's data, without surrounding white space.
func (f Framing) Data(event []byte) (start, end int) {
	end = len(event)
	if f == SSE {
		start, end = EventData(event)
	}
	for start < end && event[start] <= ' ' {
		start++
	}
	for start < end && event[end-1] <= ' ' {
		end--
	}
	return start, end
}

// The tracks of text. Each tool call has two more, and a Delta on any other can only be replayed.
const (
	Text      = "text"
	Reasoning = "reasoning"
)

// Delta is a piece of output.
type Delta struct {
	Track string
	Text  string
	// Path locates Text in the event's data.
	Path string
}

// A tool call's tracks are callTrack, the server's key for the call, and a suffix.
const callTrack, nameSuffix, argumentsSuffix = "tool_calls.", ".name", ".arguments"

// IsCallName reports whether the delta is the name of a tool call, and so begins one.
func (d Delta) IsCallName() bool {
	return strings.HasPrefix(d.Track, callTrack) && strings.HasSuffix(d.Track, nameSuffix)
}

// IsArguments reports whether the delta adds to the arguments of a tool call.
func (d Delta) IsArguments() bool {
	return strings.HasPrefix(d.Track, callTrack) && strings.HasSuffix(d.Track, argumentsSuffix)
}

// ArgumentsTrack returns the track of the arguments that follow a call's name.
func (d Delta) ArgumentsTrack() string {
	return strings.TrimSuffix(d.Track, nameSuffix) + argumentsSuffix
}

// CallID returns the ID of the call that the delta begins. data is that of its event.
func (d Delta) CallID(data string) string {
	owner := strings.TrimSuffix(strings.TrimSuffix(d.Path, "name"), "function.")
	return cmp.Or(gjson.Get(data, owner+"call_id").Str, gjson.Get(data, owner+"id").Str)
}

// Event is the meaning of one event of a stream.
type Event struct {
	// Type is the event's type, in APIs that have one.
	Type string
	// Deltas are in the order of generation: reasoning comes first.
	Deltas []Delta
	// Tool is set if the event is part of a tool call.
	Tool bool
	// Function is set if that call has only a name and JSON arguments, which arrive as Deltas.
	Function bool
	// Opaque is set for output that another server can neither continue nor replay.
	Opaque *Obstacle
	// ReplayOnly is set if the event reveals a server that cannot continue the request.
	ReplayOnly *Obstacle
	// FromOllama is set for the OpenAI chunks of Ollama.
	FromOllama bool
	// Ping is set for keep-alives and progress reports, which are not part of the response.
	Ping bool
	// Open is set if more events must follow.
	Open bool
	// Filler is set if only the event's deltas matter.
	Filler bool
	// Tokens is the server's count of its output so far, or 0 if the event has none.
	Tokens int
	// Finish marks the end of the output.
	Finish bool
	// Truncated marks an end at the token limit.
	Truncated bool
	// Done marks the last event.
	Done bool
	// Error is the message of an error event. Fault is set if another server may succeed, and
	// Aborted if the event is one that SDKs would take for a normal ending.
	Error   string
	Fault   bool
	Aborted bool
}

// ClearToolObstacle is for a caller that follows the calls of Function events itself.
func (e *Event) ClearToolObstacle() {
	if e.Opaque == toolSent {
		e.Opaque = nil
	}
}

// Decode interprets the data of an event.
func (d *Dialect) Decode(data string) Event {
	var e Event
	switch {
	case data == "[DONE]":
		e.Done = true
	case !strings.HasPrefix(data, "{") || !jsonscan.Valid(data):
		e.Opaque = &Obstacle{CauseOutput, "the stream has events that are not JSON"}
	default:
		d.decode(gjson.Parse(data), &e)
	}
	return e
}

func (e *Event) add(track, path string, value gjson.Result) {
	if value.Str != "" {
		at := len(e.Deltas)
		if track == Reasoning {
			at = 0
		}
		e.Deltas = slices.Insert(e.Deltas, at, Delta{Track: track, Text: value.Str, Path: path})
	}
}

// fail notes the error in an event's error field, and reports whether there is one.
func (e *Event) fail(detail gjson.Result) bool {
	if detail.Type == gjson.Null {
		return false
	}
	e.Error = cmp.Or(detail.Get("message").Str, detail.String(), "unknown error")
	switch code := detail.Get("code"); {
	case detail.Get("http_status_code").Exists():
		// TGI gives every error in a stream the status 422; only the message tells them apart.
		e.Fault = slices.ContainsFunc(
			[]string{"Request failed during generation", "Incomplete generation", "Model is overloaded"},
			func(prefix string) bool { return strings.HasPrefix(e.Error, prefix) },
		)
	case code.Type == gjson.Number:
		e.Fault = code.Int() >= http.StatusInternalServerError
	default:
		// Beside a type, the code may be the server's own. Another gate that has given up says
		// should_retry: false.
		faults := []string{"server_error", "api_error", "internal_error", "overloaded_error"}
		e.Fault = slices.Contains(faults, code.Str) ||
			slices.Contains(faults, detail.Get("type").Str) && detail.Get("should_retry").Type != gjson.False
	}
	return true
}

// Obstacle is why a response could not survive its server.
type Obstacle struct {
	// Cause is one of the constants below, for metrics.
	Cause string
	// Detail is for the client.
	Detail string
}

func (o *Obstacle) Error() string { return o.Detail }

// IsObstacle reports whether err wraps an Obstacle.
func IsObstacle(err error) bool {
	return errors.As(err, new(*Obstacle))
}

// The values of Obstacle.Cause.
const (
	CauseRequest  = "request_field"
	CauseStateful = "stateful"
	CauseServer   = "unverified_server"
	CauseTool     = "tool_call"
	CauseOutput   = "unknown_output"
	CauseLimit    = "buffer_limit"
)

var (
	toolSent     = &Obstacle{CauseTool, "part of a tool call was sent"}
	unknownEvent = &Obstacle{CauseOutput, "the stream has events in an unknown format"}
	severalParts = &Obstacle{CauseOutput, "the response has several text or reasoning blocks"}
)

// Prefix is output that the client already has.
type Prefix struct {
	Reasoning string
	Text      string
	// Calls follow the text. The last one may be unfinished.
	Calls []prefill.Call
	// Unusable is set once a continuation of those calls has been unusable.
	Unusable bool
	// LastTry is set if no further one may follow.
	LastTry bool
	// Answering is set if the reasoning has ended, although there may be no text yet.
	Answering bool
	// Stepped is set once a separate request has finished the reasoning.
	Stepped bool
	// Partial is set for KeepAlive if the client has more output than Reasoning and Text.
	Partial bool
	// Tokens estimates how many tokens of it the next server gets as input.
	Tokens int
	// InputTokens is the length of the client's input for Close, or 0 if it is unknown.
	InputTokens int

	// inline is set if Text is everything that the model has written, including its reasoning and
	// tags.
	inline bool
}

// Writer follows the events that a client receives, and makes those of later servers fit them.
type Writer interface {
	// Write takes an event for the client. It returns framed events to send first, and the event's
	// data, or "" to drop it. It changes nothing before the first Switch.
	Write(e *Event, data string) (before, after string)
	// Switch announces another server's events. The client's last event had output.
	Switch(p Prefix)
	// NeedsInputTokens reports whether Close would use Prefix.InputTokens.
	NeedsInputTokens(finished bool) bool
	// Close returns the missing closing events. Unless the output has finished, they report the
	// token limit.
	Close(p Prefix, finished bool) string
	// KeepAlive returns an event without output that clients count as activity, or "" if
	// Request.KeepAlive has to serve. opening is the data of the first event that any server sent,
	// or empty.
	KeepAlive(p Prefix, opening string) string

	emitter() emitter
}
