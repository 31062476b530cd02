// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/dialect"
)

// testcluster/weights cuts the calls of real servers. These tests have what those do not write.

const (
	callRequest = `{"model":"m","temperature":0,"messages":[{"role":"user","content":"Go."}],"tools":[{"type":"function",` +
		`"function":{"name":"f","parameters":{"required":["a","b"]}}}]}`
	callsEnd = `data: {"choices":[{"index":0,"delta":{},"finish_reason":"tool_calls"}]}` + "\n\ndata: [DONE]\n\n"
)

var continuesCalls = prefill.Support{
	Server: prefill.LlamaCpp,
	Text:   true,
	Calls:  prefill.CallSyntax{First: "<call ", Next: "<call ", AfterName: ">", Close: "</call>"},
}

// callChunks returns the chunks of a call of f, one for each piece of its arguments.
func callChunks(index int, pieces ...string) string {
	const chunk = `data: {"id":"1","choices":[{"index":0,"delta":{"tool_calls":[{"index":%d,%s}]}}]}` + "\n\n"
	events := fmt.Sprintf(chunk, index, `"id":"c","function":{"name":"f"}`)
	for _, piece := range pieces {
		events += fmt.Sprintf(chunk, index, fmt.Sprintf(`"function":{"arguments":%q}`, piece))
	}
	return events
}

// callStream returns a stream whose first server has sent some events, and what its client has.
func callStream(body string, support prefill.Support, events string) (*Stream, string) {
	s := New(dialect.Chat.Parse([]byte(body)), Policy{Hold: true})
	s.SetSupport(support)
	return s, string(must(s.Feed([]byte(events))))
}

// serve has the next server respond with events. It returns that server's request, and the client's events.
func serve(s *Stream, events string) (request gjson.Result, got string, err error) {
	request = gjson.ParseBytes(must(s.Next(noEndpoints)))
	out, err := s.Feed([]byte(events))
	return request, string(out), err
}

func TestCalls_Buffered(t *testing.T) {
	withField := func(field string) string { return "{" + field + "," + callRequest[1:] }
	half := callChunks(0, `{"a": "x`)
	if s, got := callStream(callRequest, continuesCalls, half); got != half || !s.Movable() {
		t.Errorf("an ordinary call became %s, or cannot move", got)
	}
	if _, got := callStream(callRequest, prefill.Support{Server: prefill.LlamaCpp, Text: true}, half); got != "" {
		t.Errorf("an unverified server's call became %s", got)
	}
	for _, body := range []string{
		withField(`"tool_choice":"required"`),
		withField(`"stop":["xy"]`),
		withField(`"logprobs":true`),
		strings.Replace(callRequest, `"parameters":{`, `"strict":true,"parameters":{"$ref":"#",`, 1),
		strings.Replace(callRequest, `"name":"f"`, `"name":"other"`, 1),
	} {
		s, got := callStream(body, continuesCalls, half)
		if next := must(s.Next(noEndpoints)); got != "" || string(next) != body {
			t.Errorf("%s: the client has %s, and the next request is %s", body, got, next)
		}
	}
}

// The client keeps a call that can be continued, whatever follows.
func TestCalls_HeldTail(t *testing.T) {
	const text = `data: {"choices":[{"index":0,"delta":{"content":"Now"}}]}` + "\n\n"
	for name, events := range map[string]string{
		"SGLang closes an aborted call": callChunks(0, `{"a": "x`, `"`, `}`),
		"invalid JSON":                  callChunks(0, `{"a": "x`, `" y`, `"z`),
		"a call after an unfinished":    callChunks(0, `{"a": "x`) + callChunks(1, `{"a": "y`),
		"a call after text":             callChunks(0, `{"a": "x`, `"}`) + text + callChunks(1, `{"a": "y`),
	} {
		s, got := callStream(callRequest, continuesCalls, events)
		if got != callChunks(0, `{"a": "x`) || s.Obstacle() != nil {
			t.Errorf("%s: the client has %s, and the obstacle is %v", name, got, s.Obstacle())
		}
		// Without a loss, it gets what the server has written.
		if rest := must(s.Feed([]byte(callsEnd))); got+string(rest) != events+callsEnd {
			t.Errorf("%s: the rest is %s", name, rest)
		}
	}
}

func TestCalls_TriedAgain(t *testing.T) {
	s, got := callStream(callRequest, continuesCalls, callChunks(0, `{"a": "x`))
	const parseError = `data: {"error":{"code":500,"message":"Failed to parse input at pos 3"}}` + "\n\n"
	for i, step := range []struct{ prefill, events string }{
		{`<call f>{"a": "x`, callChunks(0, "y", `" z`)},                // invalid JSON
		{`<call f>{"a": "xy`, callChunks(0, `"}`)},                     // b is missing
		{`<call f>{"a": "xy`, callChunks(0, "</", "call>") + callsEnd}, // it ends early
		{`<call f>{"a": "xy`, parseError},
		{`<call f>{"a": "xy`, callChunks(0, `", "b": 1`, "}")},
	} {
		request, events, err := serve(s, step.events)
		got += events
		sampled := request.Get("temperature").Num > 0
		if request.Get("messages.1.content").Str != step.prefill || sampled != (i > 0) || !errors.Is(err, ErrNextStep) {
			t.Fatalf("try %d: %v for %s", i, err, request.Raw)
		}
	}

	// llama.cpp announces the whole call again.
	request, events, err := serve(s, callChunks(0)+callsEnd)
	client := assemble(got + events)
	const want = `{"a": "xy", "b": 1}`
	if err != nil || client.arguments != want || client.calls != 1 || len(client.problems) > 0 {
		t.Errorf("the client has %s, %v", client.summary(), err)
	}
	if prefilled := request.Get("messages.1.content").Str; prefilled != "<call f>"+want+"</call>" {
		t.Errorf("the last request has %s", prefilled)
	}
}

// A call that no server finishes ends in an error, and its client gets no end.
func TestCalls_Unfinished(t *testing.T) {
	want := dialect.ErrUnusableCall
	for _, events := range []string{
		callChunks(0, `" z`),
		callChunks(0, `", "b": 1, "a": 2}`),
		`data: {"error":{"code":500,"message":"The model produced output that does not match the expected format"}}` +
			"\n\n",
	} {
		s, _ := callStream(callRequest, continuesCalls, callChunks(0, `{"a": "x`))
		got, err := "", ErrNextStep
		for try := 0; try < maxUnusable && errors.Is(err, ErrNextStep) && got == ""; try++ {
			_, got, err = serve(s, events)
		}
		if rest, complete := s.End(nil, true); !errors.Is(err, want) || got != "" || len(rest) > 0 || complete {
			t.Errorf("%v after %s%s", err, got, rest)
		}
	}
}

// A key that every try leaves out is the model's own mistake.
func TestCalls_KeyLeftOut(t *testing.T) {
	s, got := callStream(callRequest, continuesCalls, callChunks(0, `{"a": "x`))
	for try := 1; try <= maxUnusable; try++ {
		_, events, err := serve(s, callChunks(0, `"}`))
		if !errors.Is(err, ErrNextStep) || (events != "" && try < maxUnusable) {
			t.Fatalf("try %d: %v after %s", try, err, events)
		}
		got += events
	}
	_, rest, err := serve(s, callsEnd)
	if client := assemble(got + rest); err != nil || client.arguments != `{"a": "x"}` || len(client.problems) > 0 {
		t.Errorf("the client has %s, %v", client.summary(), err)
	}
}

func TestCalls_LimitInCall(t *testing.T) {
	s, got := callStream(callRequest, continuesCalls, callChunks(0, `{"a": "x`))
	_, rest, err := serve(s, callChunks(0, "y ")+strings.Replace(callsEnd, "tool_calls", "length", 1))
	client := assemble(got + rest)
	if err != nil || client.arguments != `{"a": "xy ` || !strings.Contains(rest, `"length"`) || !s.Finished() {
		t.Errorf("%v after %s", err, got+rest)
	}
}

func TestCalls_LimitAfterCall(t *testing.T) {
	s, got := callStream(callRequest, continuesCalls, callChunks(0, `{"a": "x`))
	for _, events := range []string{callChunks(0, `", "b": 1}`), strings.Replace(callsEnd, "tool_calls", "length", 1)} {
		_, more, _ := serve(s, events)
		got += more
	}
	if client := assemble(got); !strings.Contains(got, `"length"`) || len(client.problems) > 0 {
		t.Errorf("the client has %s", got)
	}
}

func TestCalls_OneCall(t *testing.T) {
	s, got := callStream(`{"parallel_tool_calls":false,`+callRequest[1:], continuesCalls, callChunks(0, `{"a": "x`))
	for _, events := range []string{callChunks(0, `", "b": 1}`), callChunks(1, `{}`) + callsEnd} {
		_, more, _ := serve(s, events)
		got += more
	}
	if client := assemble(got); client.calls != 1 || len(client.problems) > 0 {
		t.Errorf("the client has %s", client.summary())
	}
}
