// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/hastate/hastate/gate/internal/dialect"
)

const (
	lostText    = `"connection lost: stream aborted: the primary was lost"`
	lostDetail  = `{"code":"primary_unavailable","message":` + lostText + `,"param":null,"type":"server_error"}`
	lostRPC     = "event: message\n" + `data: {"error":{"code":-32603,"message":` + lostText + `},`
	rpcProgress = "event: message\r\n" + `data: {"jsonrpc":"2.0","method":"notifications/progress"}` + "\r\n\r\n"
)

var (
	formatOpenAI, formatResponses = &streamAPI{dialect: dialect.Completions}, &streamAPI{dialect: dialect.Responses}
	formatAnthropic, formatOllama = &streamAPI{dialect: dialect.Messages}, &streamAPI{dialect: dialect.OllamaChat}
	formatOther, formatJSONRPC    = &streamAPI{generic: true}, &streamAPI{generic: true, jsonRPC: true}
)

// apiStreams has, for each API, an event from the middle of a stream, the final event, and the error.
var apiStreams = []struct {
	name, path, request string
	format              *streamAPI
	event, final, want  string
}{
	{
		"OpenAI", "/chat/completions", "{}", formatOpenAI,
		`data: {"choices":[{"text":"a","finish_reason":""}]}` + "\n\n", "data: [DONE]\n\n",
		`data: {"error":` + lostDetail + "}\n\n",
	},
	{
		"Responses", "/v1/responses", "{}", formatResponses,
		"event: response.output_text.delta\n" + `data: {"type":"response.output_text.delta","sequence_number":4}` + "\n\n",
		"event: response.completed\n" + `data: {"type":"response.completed"}` + "\n\n",
		"event: error\n" + `data: {"code":"primary_unavailable","error":` + lostDetail + `,"message":` + lostText + `,"param":null,"sequence_number":5,"type":"error"}` + "\n\n",
	},
	{
		"Anthropic", "/v1/messages", "{}", formatAnthropic,
		"event: content_block_delta\n" + `data: {"type":"content_block_delta"}` + "\n\n",
		"event: message_stop\n" + `data: {"type":"message_stop"}` + "\n\n",
		"event: error\n" + `data: {"error":` + strings.Replace(lostDetail, "server_error", "api_error", 1) + `,"type":"error"}` + "\n\n",
	},
	{"Ollama", "/api/chat", "{}", formatOllama, `{"done":false}` + "\n", `{"done":true}` + "\n", `{"error":` + lostText + "}\n"},
	{
		"JSON-RPC", "/mcp", `{"jsonrpc":"2.0","id":9007199254740993,"method":"tools/call"}`, formatJSONRPC, rpcProgress, "",
		lostRPC + `"id":9007199254740993,"jsonrpc":"2.0"}` + "\n\n",
	},
	{
		"JSON-RPC batch", "/mcp", `[{"jsonrpc":"2.0","id":"a"},{"jsonrpc":"2.0"},{"jsonrpc":"2.0","id":2}]`, formatJSONRPC, rpcProgress, "",
		lostRPC + `"id":"a","jsonrpc":"2.0"}` + "\n\n" + lostRPC + `"id":2,"jsonrpc":"2.0"}` + "\n\n",
	},
	{"JSON-RPC without a request", "/mcp", "", formatOther, rpcProgress, "", lostRPC + `"jsonrpc":"2.0"}` + "\n\n"},
}

// The client gets the complete events, the error in its API's format, and an aborted response.
func TestStreamError_Formats(t *testing.T) {
	for _, c := range apiStreams {
		t.Run(c.name, func(t *testing.T) {
			twoSteps(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				_, _ = io.Copy(io.Discard, r.Body)
				w.Header().Set("Content-Type", "text/event-stream")
				if c.format == formatOllama {
					w.Header().Set("Content-Type", "application/x-ndjson")
				}
				_, _ = io.WriteString(w, c.event+c.event[:len(c.event)-3])
				_ = http.NewResponseController(w).Flush()
				panic(http.ErrAbortHandler)
			}), func(t *testing.T, _, entry *node) {
				t.Helper()
				if _, got, err := tryAsk(t, entry, http.MethodPost, c.path, c.request); err == nil || got != c.event+c.want {
					t.Errorf("%v after\n%swant\n%s", err, got, c.event+c.want)
				}
			})
		})
	}
}

// relay returns what a gate forwards of a stream that arrives byte by byte and ends with end.
func relay(x *exchange, format *streamAPI, stream string, end error) (string, error) {
	start := max(0, len(stream)-1000) // only the end of an oversized one
	src := io.MultiReader(strings.NewReader(stream[:start]), iotest.OneByteReader(strings.NewReader(stream[start:])), iotest.ErrReader(end))
	got, err := io.ReadAll(newEventStream(x, *format, format.framing(), &http.Response{Body: io.NopCloser(src)}))
	return string(got), err
}

// The API's end marker decides whether a stream is complete, however its connection ends.
func TestStreamError_EndMarkers(t *testing.T) {
	for _, c := range apiStreams {
		if c.final == "" {
			continue
		}
		for _, end := range []error{io.EOF, io.ErrClosedPipe} {
			if got, err := relay(&exchange{}, c.format, c.event+c.final, end); err != nil || got != c.event+c.final {
				t.Errorf("%s, complete, then %v: %v after %q", c.name, end, err, got)
			}
			for n := range len(strings.TrimSpace(c.final)) {
				if got, err := relay(&exchange{}, c.format, c.event+c.final[:n], end); err == nil || got != c.event+c.want {
					t.Errorf("%s, cut at %d, then %v: %v after %q", c.name, n, end, err, got)
				}
			}
		}
		unterminated := c.event + strings.TrimSpace(c.final)
		if got, err := relay(&exchange{}, c.format, unterminated, io.EOF); err != nil || got != unterminated {
			t.Errorf("%s without the final newline: %v after %q", c.name, err, got)
		}
	}
}

// A stream that ends cleanly is unchanged unless its last event proves that it was cut.
func TestStreamError_CleanEnd(t *testing.T) {
	for stream, format := range map[string]*streamAPI{
		"data: drained\n\ndata: half":                              formatOther,
		`data: {"choices":[{"finish_reason":"stop"}]}` + "\n\n":    formatOpenAI,
		`data: {"content":"","stop":true}` + "\n\n":                formatOpenAI,
		`data: {"type":"response.cancelled"}` + "\n\n":             formatResponses,
		`{"done":false}` + "\n" + `{"error":"runner died"}` + "\n": formatOllama,
		rpcProgress: formatJSONRPC,
		`{"done":false}` + "\n" + `{"done":true,"x":"` + strings.Repeat("x", maxHeldEvent) + `"}` + "\n": formatOllama,
	} {
		if got, err := relay(&exchange{}, format, stream, io.EOF); err != nil || got != stream {
			t.Errorf("%.80q: %v after %.80q", stream, err, got)
		}
	}
}

// An incomplete event that was already forwarded does not swallow the error.
func TestStreamError_AfterForwardedPart(t *testing.T) {
	for stream, format := range map[string]*streamAPI{"data: half": formatOther, "data: " + strings.Repeat("x", maxHeldEvent): formatOpenAI} {
		if got, err := relay(&exchange{}, format, stream, io.ErrClosedPipe); !errors.Is(err, io.ErrClosedPipe) || !strings.HasPrefix(got, stream+"\n\ndata: {") {
			t.Errorf("%.20q: %v after %q", stream, err, got[max(0, len(got)-200):])
		}
	}
}

// A drain timeout at the primary's gate is reported once, in every format.
func TestStreamError_DrainThroughPeer(t *testing.T) {
	for _, c := range apiStreams {
		drained := &exchange{requestInfo: requestInfo{peer: true}}
		drained.begin(t.Context(), nil, target{})
		drained.attempt.Cancel(errDrained)
		between, err := relay(drained, c.format, c.event, io.ErrClosedPipe)
		got, err := relay(&exchange{}, c.format, between, err)
		if err == nil || !strings.Contains(got, errDrained.Error()) || strings.Contains(got, "was lost") || strings.Contains(got, drainedEvent) {
			t.Errorf("%s: %v after %q", c.name, err, got)
		}
	}
}
