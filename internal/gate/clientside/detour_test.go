// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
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
	case r.URL.Path == gatetest.TextPath && prompt == "Q:<t>One" && request.Get("stop").Str == "</t>":
		gatetest.Respond(w, r, "text/event-stream", `data: {"choices":[{"text":" two","finish_reason":"stop"}]}`+"\n\n")
	case r.URL.Path == gatetest.ChatPath && prompt == "Q:<t>One two</t>":
		gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+gatetest.LastChunks)
	case r.URL.Path == "/v1/messages":
		gatetest.Respond(w, r, "text/event-stream",
			`data: {"type":"content_block_start","index":0,"content_block":{"type":"thinking"}}`+"\n\n"+
				`data: {"type":"content_block_delta","index":0,"delta":{"type":"thinking_delta","thinking":"One"}}`+
				"\n\n")
	default:
		http.NotFound(w, r)
	}
}

// A Messages stream that is cut in its reasoning goes on in two requests to other paths, which
// count as one resumption.
func TestResume_Detour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary := w.Add("n1", http.HandlerFunc(reasoningServer), gatetest.InferenceGroup)
		w.Serve(primary, 7)
		for _, entry := range []*gatetest.Node{primary, w.Add("n2", nil, gatetest.InferenceGroup)} {
			_, got, err := gatetest.TryAsk(t, entry, "POST", "/v1/messages",
				`{"stream":true,"messages":[{"role":"user","content":"Q"}]}`)
			output := ""
			for line := range strings.Lines(got) {
				delta := gjson.Get(strings.TrimPrefix(line, "data: "), "delta")
				output += delta.Get("thinking").Str + strings.ToUpper(delta.Get("text").Str) +
					delta.Get("stop_reason").Str
			}
			if metrics := resumes(entry); err != nil || output != "One two WORDend_turn" || metrics != "resumed 1" {
				t.Errorf("%v and the metrics %q after %s", err, metrics, got)
			}
		}
	})
}

// If a conversion would change the prompt, always finds out before it delivers text, and logs why
// it buffers.
func TestResume_OtherPromptIsBuffered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = log.Close() })
		var calls atomic.Int64
		mux, w := http.NewServeMux(), gatetest.NewWorld(t)
		mux.HandleFunc("/", reasoningServer)
		mux.HandleFunc("/v1/messages/count_tokens", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, `{"input_tokens":50}`)
		})
		mux.HandleFunc("/v1/messages", func(w http.ResponseWriter, r *http.Request) {
			events := `data: {"type":"content_block_start","index":0,"content_block":{"type":"text"}}` + "\n\n" +
				`data: {"type":"content_block_delta","index":0,"delta":{"type":"text_delta","text":"One"}}` + "\n\n"
			if calls.Add(1)%2 == 0 {
				events += `data: {"type":"message_delta","delta":{"stop_reason":"end_turn"}}` + "\n\n"
			}
			gatetest.Respond(w, r, "text/event-stream", events)
		})
		primary := w.Add("n1", mux, gatetest.InferenceGroup, func(c *proxy.Config) {
			c.Resume, c.AccessLog, c.Logger = resume.Always, true, slog.New(slog.NewTextHandler(log, nil))
		})
		w.Serve(primary, 7)
		gatetest.Until(t, func() error { // the first streams end before the checks do
			_, got, err := gatetest.TryAsk(t, primary, "POST", "/v1/messages",
				`{"stream":true,"messages":[{"role":"user","content":"Q"}]}`)
			if err != nil || strings.Count(got, "One") != 1 || !strings.Contains(got, "message_stop") {
				t.Fatalf("%v after %s", err, got)
			}
			text, _ := os.ReadFile(log.Name())
			if !strings.Contains(string(text), `text_buffered="the server renders a different prompt`) {
				return fmt.Errorf("the log has no reason: %s", text)
			}
			return nil
		})
	})
}

// The choices of a cut stream finish in turn, which counts as one resumption.
func TestResume_Choices(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		chunk := func(index int, text, reason string) string {
			return fmt.Sprintf(`data: {"choices":[{"index":%d,"text":%q,"finish_reason":%q}]}`+"\n\n",
				index, text, reason)
		}
		const done = "data: [DONE]\n\n"
		first, rest := "", ""
		for i, text := range []string{"a", "b", "c", "d"} {
			first, rest = first+chunk(i, text, ""), rest+chunk(i, " after Q"+text, "stop")
		}
		w := gatetest.NewWorld(t)
		w.Serve(w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); gjson.GetBytes(body, "n").Int() > 1 {
				gatetest.Respond(w, r, "text/event-stream", first)
			} else {
				gatetest.Respond(w, r, "text/event-stream",
					chunk(0, " after "+gjson.GetBytes(body, "prompt").Str, "stop")+done)
			}
		}), gatetest.InferenceGroup), 7)
		entry := w.Add("n2", nil, gatetest.InferenceGroup)
		_, got, err := gatetest.TryAsk(t, entry, "POST", gatetest.TextPath,
			`{"stream":true,"prompt":"Q","max_tokens":9,"n":4}`)
		metrics := resumes(entry)
		if err != nil ||
			strings.ReplaceAll(got, `data: {"choices":[{"index":0,"text":"","finish_reason":null}]}`+"\n\n",
				"") != first+rest+done ||
			metrics != "resumed 1" {
			t.Errorf("%v and the metrics %q after %s", err, metrics, got)
		}
	})
}
