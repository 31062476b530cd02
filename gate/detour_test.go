// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

// reasoningServer continues like vLLM. Each character is a token.
func reasoningServer(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	request := gjson.ParseBytes(body)
	prompt := request.Get("prompt").Str
	for _, token := range request.Get("[tokens,prompt].@flatten").Array() {
		if token.Type == gjson.Number {
			prompt += string(rune(token.Int()))
		}
	}
	if last := request.Get("messages.1"); last.Exists() {
		prompt = "Q:<t>" + last.Get("reasoning").Str + "</t>" + last.Get("content").Str
	} else if request.Get("messages").Exists() {
		prompt = "Q:"
	}
	switch tokens := []rune(prompt); {
	case r.URL.Path == "/tokenize":
		_ = json.NewEncoder(w).Encode(map[string]any{"tokens": tokens, "count": len(tokens), "max_model_len": 99})
	case r.URL.Path == "/detokenize":
		fmt.Fprintf(w, `{"prompt":%q}`, prompt)
	case r.URL.Path == "/v1/messages/count_tokens":
		fmt.Fprintf(w, `{"input_tokens":%d}`, len(tokens))
	case r.URL.Path == textPath && prompt == "Q:<t>One" && request.Get("stop").Str == "</t>":
		respond(w, r, "text/event-stream", `data: {"choices":[{"text":" two","finish_reason":"stop"}]}`+"\n\n")
	case r.URL.Path == chatPath && prompt == "Q:<t>One two</t>":
		respond(w, r, "text/event-stream", textChunk+lastChunks)
	case r.URL.Path == "/v1/messages":
		respond(w, r, "text/event-stream", `data: {"type":"content_block_start","index":0,"content_block":{"type":"thinking"}}`+"\n\n"+
			`data: {"type":"content_block_delta","index":0,"delta":{"type":"thinking_delta","thinking":"One"}}`+"\n\n")
	default:
		http.NotFound(w, r)
	}
}

// A Messages stream that is cut in its reasoning goes on in two requests to other paths, which count as one resumption.
func TestResume_Detour(t *testing.T) {
	w := newWorld(t)
	primary := w.add("n1", http.HandlerFunc(reasoningServer), inferenceGroup)
	w.serve(primary, 7)
	for _, entry := range []*node{primary, w.add("n2", nil, inferenceGroup)} {
		_, got, err := tryAsk(t, entry, "POST", "/v1/messages", `{"stream":true,"messages":[{"role":"user","content":"Q"}]}`)
		output := ""
		for line := range strings.Lines(got) {
			delta := gjson.Get(strings.TrimPrefix(line, "data: "), "delta")
			output += delta.Get("thinking").Str + strings.ToUpper(delta.Get("text").Str) + delta.Get("stop_reason").Str
		}
		if metrics := resumes(t, entry); err != nil || output != "One two WORDend_turn" || metrics != "resumed 1" {
			t.Errorf("%v and the metrics %q after %s", err, metrics, got)
		}
	}
}
