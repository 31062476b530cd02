// SPDX-License-Identifier: Apache-2.0

package warm

import (
	"net/http"
	"net/url"
	"reflect"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
)

func request(path, body string) Request {
	return Request{Group: "chat", URL: &url.URL{Path: path}, Header: http.Header{}, Body: []byte(body)}
}

var rewriteTests = map[string]struct{ path, body, want string }{
	"vLLM chat": {
		"/v1/chat/completions",
		`{"messages":[{"role":"user","content":"<a>"}],"model":"adapter","stream":true,"stream_options":{"include_usage":true},"n":2,"min_tokens":5,
		"max_completion_tokens":9,"prompt_logprobs":1,"request_id":"r","cache_salt":"s","tools":[{"z":1,"a":2}],"chat_template_kwargs":{"think":false}}`,
		`{"stream":false,"model":"adapter","cache_salt":"s","tools":[{"z":1,"a":2}],"chat_template_kwargs":{"think":false},"max_tokens":1,"messages":[{"role":"user","content":"<a>"}]}`,
	},
	"SGLang completion": {
		"/v1/completions",
		`{"prompt":[1,2],"lora_path":"l","extra_key":"k","rid":"r","echo":true,"logprobs":1,"best_of":2,"session_params":null}`,
		`{"stream":false,"lora_path":"l","extra_key":"k","session_params":null,"max_tokens":1,"prompt":[1,2]}`,
	},
	"llama.cpp completion": {
		"/completion",
		`{"prompt":"a","n_predict":-1,"n_cmpl":3,"n_probs":2,"lora":[{"id":0,"scale":0.5}],"id_slot":1,"cache_prompt":true}`,
		`{"stream":false,"lora":[{"id":0,"scale":0.5}],"id_slot":1,"cache_prompt":true,"max_tokens":1,"prompt":"a"}`,
	},
	"Ollama chat": {
		"/api/chat",
		`{"model":"m","messages":[],"Keep_Alive":0,"think":true,"options":{"num_ctx":8192,"num_predict":-1}}`,
		`{"stream":false,"model":"m","think":true,"options":{"num_predict":1,"num_ctx":8192},"messages":[]}`,
	},
	"Ollama generate": {
		"/api/generate", `{"prompt":"a","context":[1],"system":"s","raw":false,"options":null}`,
		`{"stream":false,"system":"s","raw":false,"options":{"num_predict":1},"context":[1],"prompt":"a"}`,
	},
	"Messages": {
		"/v1/messages",
		`{"messages":[],"system":"s","max_tokens":9}`,
		`{"stream":false,"system":"s","max_tokens":1,"messages":[]}`,
	},
	"Responses": {
		"/v1/responses",
		`{"input":"a","store":true,"max_output_tokens":9}`,
		`{"stream":false,"store":false,"max_output_tokens":1,"input":"a"}`,
	},
	"repeated limit": {
		"/completions",
		`{"max_tokens":9,"prompt":"a","max\u005ftokens":9}`,
		`{"stream":false,"max_tokens":1,"prompt":"a"}`,
	},
	"uncached":         {"/completion", `{"prompt":"a","cache_prompt":false}`, ""},
	"no prompt":        {"/api/generate", `{"model":"m","keep_alive":0}`, ""},
	"truncated":        {"/v1/completions", `{"prompt":"a"`, ""},
	"not an object":    {"/v1/completions", `["prompt"]`, ""},
	"another endpoint": {"/v1/images/generations", `{"prompt":"a"}`, ""},
}

func TestRewrite(t *testing.T) {
	for name, test := range rewriteTests {
		if p, _ := rewrite(request(test.path, test.body)); string(p.Body) != test.want {
			t.Errorf("%s:\n got %s\nwant %s", name, p.Body, test.want)
		}
	}
}

func FuzzRewrite(f *testing.F) {
	for _, test := range rewriteTests {
		f.Add(test.path, test.body)
	}
	f.Fuzz(func(t *testing.T, path, body string) {
		p, ok := rewrite(request(path, body))
		if ok && (!gjson.ValidBytes(p.Body) || !p.supersedes(&p)) {
			t.Errorf("got %s", p.Body)
		}
	})
}

func TestRewrite_Headers(t *testing.T) {
	r := request("/completion", `{"prompt":"a"}`)
	r.Header = http.Header{
		"Authorization":   {"k"},
		"X-Tenant":        {"t"},
		"Idempotency-Key": {"i"},
		"X-Request-Id":    {"r"},
		"Content-Length":  {"14"},
	}
	p, _ := rewrite(r)
	want := (http.Header{"Authorization": {"k"}, "X-Tenant": {"t"}})
	if !reflect.DeepEqual(p.Header, want) || len(r.Header) != 5 {
		t.Errorf("got %v, want %v; the client's are now %v", p.Header, want, r.Header)
	}
}

func TestSupersedes(t *testing.T) {
	chat := func(key, fields string, turns ...string) *prompt {
		r := request("/v1/chat/completions",
			`{`+fields+`"messages":[{"content":"`+strings.Join(turns, `"},{"content":"`)+`"}]}`)
		r.Header.Set("Authorization", key)
		p, _ := rewrite(r)
		return &p
	}
	system, question := strings.Repeat("s", 20_000), strings.Repeat("q", 1000)
	old := chat("k", `"seed":1,`, system, question)
	for name, test := range map[string]struct {
		next *prompt
		want bool
	}{
		"next turn":          {chat("k", `"seed":2,`, system, question, "answer", "more"), true},
		"edited end":         {chat("k", "", system, question[:900]+"edit"), true},
		"same system prompt": {chat("k", "", system, strings.Repeat("x", 2000)), false},
		"earlier turn":       {chat("k", "", system), false},
		"another key":        {chat("other", "", system, question), false},
		"another salt":       {chat("k", `"cache_salt":"s",`, system, question), false},
		"another adapter":    {chat("k", `"model":"lora",`, system, question), false},
	} {
		if got := test.next.supersedes(old); got != test.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
