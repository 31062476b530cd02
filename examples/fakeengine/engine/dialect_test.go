// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"maps"
	"net/http"
	"strings"
	"testing"
	"time"
)

// manner is what a test knows of a dialect.
type manner struct {
	options []string
	// health is a path with the status and text of a healthy server.
	health string
	text   string
	// done grows with each request, steps with each step of the engine; empty: there is no such
	// metric.
	done, steps string
	// ask is a path and a body with a question, get where the text is in the answer, before the
	// text that the model gets.
	ask    string
	body   object
	get    func(o object) any
	before string
	// stream is the same as a stream; empty: it has none of its own.
	stream string
	more   object
	piece  func(o object) any
}

func field(path ...any) func(o object) any { return func(o object) any { return dig(o, path...) } }

var infer = object{
	"inputs": []object{{"name": "text_input", "shape": []int{1}, "datatype": "BYTES", "data": []string{"hello"}}},
}

// limit of the answers in manners: that of infer.
const limit = inferTokens

var manners = map[string]manner{
	"vllm": {
		health: "/health",
		done:   "vllm:request_success_total",
		steps:  "vllm:iteration_tokens_total_count",
		ask:    "/v1/completions",
		body:   object{"prompt": "hello", "max_tokens": limit, "temperature": 0},
		get:    field("choices", 0, "text"),
		before: "hello",
		stream: "/v1/completions",
		more:   object{"stream": true},
		piece:  field("choices", 0, "text"),
	},
	"sglang": {
		options: []string{"enable-metrics"},
		health:  "/health_generate",
		done:    "sglang:num_requests_total",
		steps:   "sglang:realtime_tokens_total",
		ask:     "/generate",
		body:    object{"text": "hello", "sampling_params": object{"max_new_tokens": limit, "temperature": 0}},
		get:     field("text"),
		before:  "hello",
	},
	"triton": {
		health: "/v2/health/ready",
		done:   "nv_inference_request_success",
		ask:    "/v2/models/fake-1b/generate",
		body:   object{"text_input": "hello", "max_tokens": limit, "temperature": 0},
		get:    field("text_output"),
		before: "hello",
		stream: "/v2/models/fake-1b/generate_stream",
		piece:  field("text_output"),
	},
	"tgi": {
		health: "/health",
		done:   "tgi_request_success",
		steps:  "tgi_batch_inference_success",
		ask:    "/generate",
		body:   object{"inputs": "hello", "parameters": object{"max_new_tokens": limit}},
		get:    field("generated_text"),
		before: "hello",
		stream: "/generate_stream",
		piece:  field("token", "text"),
	},
	"llamacpp": {
		options: []string{"metrics"},
		health:  "/health",
		text:    `"ok"`,
		done:    "llamacpp:tokens_predicted_total",
		steps:   "llamacpp:n_decode_total",
		ask:     "/completion",
		body:    object{"prompt": "hello", "n_predict": limit, "temperature": 0},
		get:     field("content"),
		before:  "hello",
		stream:  "/completion",
		more:    object{"stream": true},
		piece:   field("content"),
	},
	"ollama": {
		health: "/",
		text:   "Ollama is running",
		ask:    "/api/generate",
		body: object{
			"model":   DefaultModel,
			"prompt":  "hello",
			"stream":  false,
			"options": object{"num_predict": limit, "temperature": 0},
		},
		get:    field("response"),
		before: "<|user|>hello<|end|><|assistant|>",
		stream: "/api/generate",
		more:   object{"stream": true},
		piece:  field("response"),
	},
	"mlserver": {
		health: "/v2/health/ready", done: "model_infer_request_success_total",
		ask: "/v2/models/fake-1b/infer", body: infer, get: field("outputs", 0, "data", 0), before: "hello",
	},
	"torchserve": {
		health: "/ping", text: "Healthy", done: "ts_inference_requests_total",
		ask: "/predictions/fake-1b", body: object{}, before: "{}",
	},
	"rayserve": {
		health: "/-/healthz",
		text:   "success",
		done:   "ray_serve_deployment_request_counter_total",
		ask:    "/v1/completions",
		body:   object{"prompt": "hello", "max_tokens": limit, "temperature": 0},
		get:    field("choices", 0, "text"),
		before: "hello",
	},
	"oip": {
		health: "/v2/health/live",
		ask:    "/v2/models/fake-1b/versions/1/infer",
		body:   infer,
		get:    field("outputs", 0, "data", 0),
		before: "hello",
	},
	"openai": {
		health: "/v1/models",
		text:   DefaultModel,
		ask:    "/v1/completions",
		body:   object{"prompt": "hello", "max_tokens": limit, "temperature": 0},
		get:    field("choices", 0, "text"),
		before: "hello",
		stream: "/v1/completions",
		more:   object{"stream": true},
		piece:  field("choices", 0, "text"),
	},
}

func TestDialects(t *testing.T) {
	t.Parallel()
	if len(manners) != len(dialects) {
		t.Fatalf("%d dialects, %d tested", len(dialects), len(manners))
	}
	for _, name := range Dialects() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := manners[name]
			e := start(t, Config{Dialect: name, Options: m.options})
			want(t, http.MethodGet, e.URL()+m.health, nil, http.StatusOK, m.text)
			before := 0.0
			if m.done != "" {
				before = metric(t, e, m.done)
			}
			m.answers(t, e)
			if m.done != "" {
				grows(t, e, m.done, before)
			} else if e.MetricsURL() != "" {
				t.Errorf("it has metrics: name one")
			}
			got := e.Requests()
			if got.Finished != len(got.Requests) ||
				got.Requests[0].Epoch != "7" ||
				got.Requests[0].RequestID != "r1" ||
				got.Requests[0].Tokens != limit {
				t.Errorf("it remembers %+v", got)
			}
		})
	}
}

// answers compares the answer, and the stream, with what the model must say.
func (m manner) answers(t *testing.T, e *Engine) {
	t.Helper()
	text := Text(DefaultModel, m.before, limit)
	r := want(t, http.MethodPost, e.URL()+m.ask, m.body, http.StatusOK, "")
	got := r.body
	if m.get != nil {
		got, _, _ = read(t, strings.NewReader(r.body), m.get)
	}
	if got != text {
		t.Errorf("it said %q, not %q", got, text)
	}
	if m.stream == "" {
		return
	}
	body := object{}
	for _, o := range []object{m.body, m.more} {
		maps.Copy(body, o)
	}
	r = want(t, http.MethodPost, e.URL()+m.stream, body, http.StatusOK, "")
	if got, n, _ := read(t, strings.NewReader(r.body), m.piece); got != text || n != limit {
		t.Errorf("it streamed %q in %d pieces, not %q", got, n, text)
	}
}

func TestOpenAI_Chat(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"vllm", "sglang", "tgi", "llamacpp", "ollama", "rayserve", "openai"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := start(t, Config{Dialect: name})
			ask := chat("hello", 30, true)
			ask["model"] = DefaultModel
			r := want(t, http.MethodPost, e.URL()+"/v1/chat/completions", ask, http.StatusOK,
				`"finish_reason":"length"`)
			if got, _, whole := read(t, strings.NewReader(r.body), deltas); got != expected("hello", 30) || !whole {
				t.Errorf("whole %v: %q", whole, got)
			}
			ask["model"], ask["stream"] = "other", false
			status := http.StatusNotFound
			if e.dialect.one {
				status = http.StatusOK
			}
			want(t, http.MethodPost, e.URL()+"/v1/chat/completions", ask, status, "")
		})
	}
}

// TestOpenAI_GoesOn: half an answer is gone on with, as vLLM and SGLang do when asked and llama.cpp
// does unasked.
func TestOpenAI_GoesOn(t *testing.T) {
	t.Parallel()
	whole := say(DefaultModel, Chat([]Message{{"user", "hello"}}, false), sampling{greedy: true, limit: 30})
	for name, more := range map[string]object{
		"vllm":     {"continue_final_message": true, "add_generation_prompt": false},
		"llamacpp": {},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := start(t, Config{Dialect: name})
			first := 10
			if e.dialect.echoes {
				first = 0
			}
			ask := chat("hello", 20, false)
			ask["messages"] = append(ask["messages"].([]object), object{
				"role":    "assistant",
				"content": strings.Join(whole[:10], ""),
			})
			maps.Copy(ask, more)
			r := want(t, http.MethodPost, e.URL()+"/v1/chat/completions", ask, http.StatusOK, "")
			got, _, _ := read(t, strings.NewReader(r.body), field("choices", 0, "message", "content"))
			if got != strings.Join(whole[first:], "") {
				t.Errorf("%q does not go on with it", got)
			}
			ask["stream"] = true
			r = want(t, http.MethodPost, e.URL()+"/v1/chat/completions", ask, http.StatusOK, "")
			if got, _, _ := read(t, strings.NewReader(r.body), deltas); got != strings.Join(whole[10:], "") {
				t.Errorf("streamed: %q does not go on with it", got)
			}
		})
	}
}

// TestLoading: who refuses connections while the model loads, and what the others say.
func TestLoading(t *testing.T) {
	t.Parallel()
	said := map[string]struct {
		path   string
		status int
		text   string
	}{
		"vllm":       {"/health", 0, ""},
		"sglang":     {"/health", 0, ""},
		"triton":     {"/v2/health/live", 0, ""},
		"tgi":        {"/health", 0, ""},
		"llamacpp":   {"/health", http.StatusServiceUnavailable, "Loading model"},
		"mlserver":   {"/v2/health/ready", http.StatusBadRequest, ""},
		"torchserve": {"/ping", http.StatusInternalServerError, "Unhealthy"},
		"rayserve":   {"/-/healthz", http.StatusServiceUnavailable, "Route table is not populated yet."},
		"oip":        {"/v2/health/ready", http.StatusBadRequest, ""},
	}
	for name, says := range said {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := begin(t, Config{Dialect: name, Fault: Fault{LoadTime: Duration(time.Hour)}})
			if says.status == 0 {
				r, err := call(t.Context(), http.MethodGet, e.URL()+says.path, nil)
				if err == nil || !strings.Contains(err.Error(), "refused") {
					t.Fatalf("%+v, %v", r, err)
				}
				return
			}
			eventually(t, func() error { // the port is opened a moment after Start
				_, err := call(t.Context(), http.MethodGet, e.URL()+says.path, nil)
				return err
			})
			want(t, http.MethodGet, e.URL()+says.path, nil, says.status, says.text)
		})
	}
}
