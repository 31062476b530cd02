// SPDX-License-Identifier: Apache-2.0

package gatetest

import (
	"regexp"
	"testing"
)

// The paths of OpenAI's completions.
const (
	ChatPath = "/v1/chat/completions"
	TextPath = "/v1/completions"
)

// Events of a chat stream.
const (
	RoleChunk = `data: {"choices":[{"delta":{"role":"assistant"}}]}` + "\n\n"
	TextChunk = `data: {"id":"chatcmpl-1","object":"chat.completion.chunk","created":1798370314,"model":"m",` +
		`"choices":[{"index":0,"delta":{"content":" word"},"logprobs":null,"finish_reason":null}]}` + "\n\n"
	ToolChunk  = `data: {"choices":[{"delta":{"tool_calls":[{"index":0,"function":{"name":"f"}}]}}]}` + "\n\n"
	LastChunks = `data: {"choices":[{"delta":{},"finish_reason":"stop"}]}` + "\n\ndata: [DONE]\n\n"
)

// Poison is the chat request that crashes servers in the tests of the crash guard.
const Poison = `{"messages":[{"role":"user","content":"secret poison"}]}`

// Completion returns a request for a stream of 40 tokens. more has further fields, each after a
// comma.
func Completion(path, more string) string {
	input := `"prompt":"hello"`
	if path == ChatPath {
		input = `"messages":[{"role":"user","content":"hello"}]`
	}
	return `{` + input + `,"stream":true,"max_tokens":40` + more + `}`
}

var (
	// identity matches the fields that differ from one response to the next.
	identity = regexp.MustCompile(`"(created|id)":("[^"]*"|[0-9]+)`)
	// keepAliveChunk matches what the gate adds to a stream whose next server takes seconds to
	// respond.
	keepAliveChunk = regexp.MustCompile(
		`data: \{.*"choices":\[\{"index":0,("delta":\{("content":"")?\}|"text":""),"finish_reason":null\}\]\}\n\n`)
)

// Normalize removes a stream's ID, its time and its keep-alives, so that it can be compared with
// another. The ID and the time must not change within the stream.
func Normalize(t *testing.T, stream string) string {
	t.Helper()
	fields := map[string]bool{}
	for _, field := range identity.FindAllString(stream, -1) {
		fields[field] = true
	}
	if len(fields) != 2 {
		t.Errorf("one response has the fields %v", fields)
	}
	return identity.ReplaceAllString(keepAliveChunk.ReplaceAllString(stream, ""), `"$1":0`)
}
