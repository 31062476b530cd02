// SPDX-License-Identifier: Apache-2.0

package stream

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/reqinfo"
)

const (
	lostText    = `"connection lost: stream aborted: the primary was lost"`
	lostDetail  = `{"code":"primary_unavailable","message":` + lostText + `,"param":null,"type":"server_error"}`
	lostRPC     = "event: message\n" + `data: {"error":{"code":-32603,"message":` + lostText + `},`
	rpcProgress = "event: message\r\n" + `data: {"jsonrpc":"2.0","method":"notifications/progress"}` + "\r\n\r\n"
)

var (
	formatOpenAI, formatResponses = &api{dialect: dialect.Completions}, &api{dialect: dialect.Responses}
	formatAnthropic, formatOllama = &api{dialect: dialect.Messages}, &api{dialect: dialect.OllamaChat}
	formatOther, formatJSONRPC    = &api{generic: true}, &api{generic: true, jsonRPC: true}
)

// apiStreams has, for each API, an event from the middle of a stream, the final event, and the
// error.
var apiStreams = []struct {
	name, path, request string
	format              *api
	event, final, want  string
}{
	{
		"OpenAI", "/chat/completions", "{}", formatOpenAI,
		`data: {"choices":[{"text":"a","finish_reason":""}]}` + "\n\n", "data: [DONE]\n\n",
		`data: {"error":` + lostDetail + "}\n\n",
	},
	{
		"Responses",
		"/v1/responses",
		"{}",
		formatResponses,
		"event: response.output_text.delta\n" + `data: {"type":"response.output_text.delta","sequence_number":4}` +
			"\n\n",
		"event: response.completed\n" + `data: {"type":"response.completed"}` + "\n\n",
		"event: error\n" + `data: {"code":"primary_unavailable","error":` + lostDetail + `,"message":` + lostText +
			`,"param":null,"sequence_number":5,"type":"error"}` + "\n\n",
	},
	{
		"Anthropic",
		"/v1/messages",
		"{}",
		formatAnthropic,
		"event: content_block_delta\n" + `data: {"type":"content_block_delta"}` + "\n\n",
		"event: message_stop\n" + `data: {"type":"message_stop"}` + "\n\n",
		"event: error\n" + `data: {"error":` + strings.Replace(lostDetail, "server_error", "api_error", 1) +
			`,"type":"error"}` + "\n\n",
	},
	{
		"Ollama", "/api/chat", "{}", formatOllama, `{"done":false}` + "\n", `{"done":true}` + "\n",
		`{"error":` + lostText + "}\n",
	},
	{
		"JSON-RPC",
		"/mcp",
		`{"jsonrpc":"2.0","id":9007199254740993,"method":"tools/call"}`,
		formatJSONRPC,
		rpcProgress,
		"",
		lostRPC + `"id":9007199254740993,"jsonrpc":"2.0"}` + "\n\n",
	},
	{
		"JSON-RPC batch",
		"/mcp",
		`[{"jsonrpc":"2.0","id":"a"},{"jsonrpc":"2.0"},{"jsonrpc":"2.0","id":2}]`,
		formatJSONRPC,
		rpcProgress,
		"",
		lostRPC + `"id":"a","jsonrpc":"2.0"}` + "\n\n" + lostRPC + `"id":2,"jsonrpc":"2.0"}` + "\n\n",
	},
	{"JSON-RPC without a request", "/mcp", "", formatOther, rpcProgress, "", lostRPC + `"jsonrpc":"2.0"}` + "\n\n"},
}

// relay returns what a gate forwards of a stream that arrives byte by byte and ends with end.
func relay(x *exchange.Exchange, format *api, stream string, end error) (string, error) {
	start := max(0, len(stream)-1000) // only the end of an oversized one
	src := io.MultiReader(
		strings.NewReader(stream[:start]),
		iotest.OneByteReader(strings.NewReader(stream[start:])),
		iotest.ErrReader(end),
	)
	got, err := io.ReadAll(newStream(x, *format, format.framing(), &http.Response{Body: io.NopCloser(src)}, nil))
	return string(got), err
}

func TestHeldOutputIsCopiedOnce(t *testing.T) {
	events := []byte(strings.Repeat("data: "+strings.Repeat("x", 1000)+"\n\n", 1000))
	s := newStream(forClient(), api{}, dialect.SSE, &http.Response{}, nil)

	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	s.deliverAll(events)
	runtime.ReadMemStats(&after)
	if used := after.TotalAlloc - before.TotalAlloc; s.Unread() != len(events) || used > uint64(3*len(events)) {
		t.Errorf("allocated %d bytes to deliver %d of %d", used, s.Unread(), len(events))
	}
}

// The API's end marker decides whether a stream is complete, however its connection ends.
func TestStreamError_EndMarkers(t *testing.T) {
	for _, c := range apiStreams {
		if c.final == "" {
			continue
		}
		for _, end := range []error{io.EOF, io.ErrClosedPipe} {
			if got, err := relay(forClient(), c.format, c.event+c.final, end); err != nil || got != c.event+c.final {
				t.Errorf("%s, complete, then %v: %v after %q", c.name, end, err, got)
			}
			for n := range len(strings.TrimSpace(c.final)) {
				got, err := relay(forClient(), c.format, c.event+c.final[:n], end)
				if err == nil || got != c.event+c.want {
					t.Errorf("%s, cut at %d, then %v: %v after %q", c.name, n, end, err, got)
				}
			}
		}
		unterminated := c.event + strings.TrimSpace(c.final)
		if got, err := relay(forClient(), c.format, unterminated, io.EOF); err != nil || got != unterminated {
			t.Errorf("%s without the final newline: %v after %q", c.name, err, got)
		}
	}
}

// A stream that ends cleanly is unchanged unless its last event proves that it was cut.
func TestStreamError_CleanEnd(t *testing.T) {
	for stream, format := range map[string]*api{
		"data: drained\n\ndata: half":                              formatOther,
		`data: {"choices":[{"finish_reason":"stop"}]}` + "\n\n":    formatOpenAI,
		`data: {"content":"","stop":true}` + "\n\n":                formatOpenAI,
		`data: {"type":"response.cancelled"}` + "\n\n":             formatResponses,
		`{"done":false}` + "\n" + `{"error":"runner died"}` + "\n": formatOllama,
		rpcProgress: formatJSONRPC,
		`{"done":false}` + "\n" + `{"done":true,"x":"` + strings.Repeat("x", maxHeldEvent) + `"}` + "\n": formatOllama,
	} {
		if got, err := relay(forClient(), format, stream, io.EOF); err != nil || got != stream {
			t.Errorf("%.80q: %v after %.80q", stream, err, got)
		}
	}
}

// An incomplete event that was already forwarded does not swallow the error.
func TestStreamError_AfterForwardedPart(t *testing.T) {
	for stream, format := range map[string]*api{
		"data: half": formatOther,
		"data: " + strings.Repeat("x", maxHeldEvent): formatOpenAI,
	} {
		got, err := relay(forClient(), format, stream, io.ErrClosedPipe)
		if !errors.Is(err, io.ErrClosedPipe) || !strings.HasPrefix(got, stream+"\n\ndata: {") {
			t.Errorf("%.20q: %v after %q", stream, err, got[max(0, len(got)-200):])
		}
	}
}

// A drain timeout at the primary's gate is reported once, in every format.
func TestStreamError_DrainThroughPeer(t *testing.T) {
	for _, c := range apiStreams {
		drained := &exchange.Exchange{
			Role:  exchange.Member,
			Owner: owner{cause: exchange.ErrDrained},
		}
		between, err := relay(drained, c.format, c.event, io.ErrClosedPipe)
		got, err := relay(forClient(), c.format, between, err)
		if err == nil ||
			!strings.Contains(got, exchange.ErrDrained.Error()) ||
			strings.Contains(got, "was lost") ||
			strings.Contains(got, protocol.DrainedEvent) {
			t.Errorf("%s: %v after %q", c.name, err, got)
		}
	}
}

// Output postpones a keep-alive, but a server's comment does not.
func TestKeepAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		e := newStream(forClient(), *formatOpenAI, dialect.SSE, &http.Response{Body: r}, nil)
		defer e.Close()
		var sent []time.Duration
		began := time.Now()
		e.write = func(p []byte) error {
			if string(p) == "data: alive\n\n" {
				sent = append(sent, time.Since(began))
			}
			return nil
		}
		e.StartKeepAlives(func() string { return "data: alive\n\n" })
		time.AfterFunc(keepAliveInterval*3/2, func() { _, _ = io.WriteString(w, "data: a\n\n") })
		time.AfterFunc(keepAliveInterval*2, func() { _, _ = io.WriteString(w, ":\n\n") })
		time.AfterFunc(keepAliveInterval*3, func() { _ = w.Close() })
		got, err := io.ReadAll(e)
		if err != nil ||
			string(got) != "data: a\n\n:\n\n" ||
			!slices.Equal(sent, []time.Duration{keepAliveInterval, keepAliveInterval * 5 / 2}) {
			t.Errorf("%v after %q, with keep-alives at %v", err, got, sent)
		}
	})
}

// owner is a half whose attempt has ended with that cause.
type owner struct {
	exchange.Owner
	cause error
}

func (o owner) Cause() error { return o.cause }

func forClient() *exchange.Exchange {
	return &exchange.Exchange{Role: exchange.Client, Owner: owner{}}
}

// The stream passes the server's gate, and then the client's.
func TestStreamError_Formats(t *testing.T) {
	for _, c := range apiStreams {
		got, err := c.event+c.event[:len(c.event)-3], io.ErrUnexpectedEOF
		for _, role := range []exchange.Role{exchange.Member, exchange.Client} {
			x := &exchange.Exchange{
				Role: role, Info: reqinfo.New(http.MethodPost, c.path, true),
				Owner: owner{},
				Body:  buffer.Whole([]byte(c.request), new(atomic.Int64)),
			}
			res := &http.Response{
				StatusCode:    http.StatusOK,
				ContentLength: -1,
				Header:        http.Header{"Content-Type": {"text/event-stream"}},
				Request:       httptest.NewRequestWithContext(t.Context(), http.MethodPost, c.path, nil),
				Body:          io.NopCloser(io.MultiReader(strings.NewReader(got), iotest.ErrReader(err))),
			}
			if c.format == formatOllama {
				res.Header.Set("Content-Type", "application/x-ndjson")
			}
			var data []byte
			data, err = io.ReadAll(New(x, res, nil))
			got = string(data)
		}
		if err == nil || got != c.event+c.want {
			t.Errorf("%s: %v after\n%swant\n%s", c.name, err, got, c.event+c.want)
		}
	}
}
