// SPDX-License-Identifier: Apache-2.0

package dialect

import "testing"

func TestOutputScanner(t *testing.T) {
	for name, c := range map[string]struct {
		stream *Dialect
		// opening are the parts without output.
		opening []string
		output  string
	}{
		"chat": {
			Chat,
			[]string{": ping\n\n", `data: {"choices":[{"delta":{"role":"assistant","content":""}}]}` + "\n\n"},
			": ping\n\n" + `data: {"choices":[{"delta":{"content":"a"}}]}` + "\n\n",
		},
		"an empty answer": {
			Chat,
			[]string{`data: {"error":{"message":"no"}}` + "\n\n", "data: [DONE]\n\n"},
			`data: {"choices":[{"delta":{},"finish_reason":"stop"}]}` + "\n\n",
		},
		"Responses": {
			Responses,
			[]string{
				"event: response.created\n" + `data: {"response":{"tools":[`,
				`{}]},"type":"response.created"}` + "\n\n",
				"event: response.output_item.added\n" +
					`data: {"type":"response.output_item.added","item":{"type":"message"}}` + "\n\n",
			},
			"event: response.output_text.delta\n" + `data: {"type":"response.output_text.delta","delta":"a"}` + "\n\n",
		},
		"Messages": {
			Messages,
			[]string{
				"event: message_start\n" + `data: {"type":"message_start"}` + "\n\n",
				"event: ping\n" + `data: {"type":"ping"}` + "\n\n",
			},
			"event: content_block_start\n" +
				`data: {"type":"content_block_start","content_block":{"type":"tool_use"}}` + "\n\n",
		},
		"Ollama": {
			OllamaChat,
			[]string{`{"message":{"content":""},"done":false}` + "\n", `{"done":true,"done_reason":"load"}` + "\n"},
			`{"message":{"content":"a"},"done":false}` + "\n",
		},
		"a long event": {Chat, nil, `data: {"choices":[{"logprobs":`},
		"audio":        {nil, []string{"", `{"error":"no"}`}, "RIFF"},
	} {
		scanner := OutputScanner{Stream: c.stream}
		for _, part := range c.opening {
			if scanner.Scan([]byte(part)) {
				t.Errorf("%s: %q counts as output", name, part)
			}
		}
		if !scanner.Scan([]byte(c.output)) {
			t.Errorf("%s: %q does not count", name, c.output)
		}
	}
}

func TestLookup_NeedsEngine(t *testing.T) {
	for path, want := range map[string]bool{
		"/v1/chat/completions":     true,
		"/v1/audio/transcriptions": true,
		"/v1/images/generations":   true,
		"/v1/rerank":               true,
		"/predictions/resnet":      true,
		"/tokenize":                false,
		"/api/pull":                false,
		"/jobs/speech":             false,
	} {
		if got := Lookup("POST", path).NeedsEngine; got != want || Lookup("GET", path).NeedsEngine {
			t.Errorf("%s: %v", path, got)
		}
	}
}
