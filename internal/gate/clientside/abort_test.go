// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

const abortChunks = `data: {"choices":[{"delta":{},"finish_reason":"abort"}]}` + "\n\ndata: [DONE]\n\n"

// An aborted response is retried, or else ends in an error. In each body, END stands for the
// ending.
func TestAbort(t *testing.T) {
	const messageEvents = `data: {"type":"content_block_start","index":0,"content_block":{"type":"tool_use"}}` +
		"\n\n" +
		`data: {"type":"message_delta","delta":{"stop_reason":END}}` + "\n\n" + `data: {"type":"message_stop"}` + "\n\n"
	for _, c := range []struct{ kind, path, body, aborted, finished string }{
		{"", gatetest.ChatPath, `{"choices":[{"finish_reason":END}]}`, `"abort"`, `"stop"`},
		{
			"",
			gatetest.ChatPath,
			`{"object":"chat.completion","system_fingerprint":"fp_ollama","choices":[{"finish_reason":END}]}`,
			"null",
			`"stop"`,
		},
		{"", gatetest.ChatPath, gatetest.ToolChunk + "END", abortChunks, gatetest.LastChunks},
		{"", "/generate", `[{"text":"a"},{"meta_info":{"finish_reason":{"type":END}}}]`, `"abort"`, `"stop"`},
		{"", "/api/chat", `{"created_at":"","done":END}`, "false", "true"},
		{
			"",
			"/v1/messages",
			`{"type":"message","role":"assistant","usage":{},"stop_reason":END}`,
			"null",
			`"end_turn"`,
		},
		{"", "/v1/messages", messageEvents, "null", `"tool_use"`},
		{"", "/v1/responses", `{"object":"response","status":END}`, `"cancelled"`, `"completed"`},
		{
			"",
			"/v1/responses",
			`{"object":"response","status":END}`,
			`"failed","error":{"code":"server_error"}`,
			`"completed"`,
		},
		{"sglang", "/v1/messages", strings.Replace(messageEvents, "tool_use", "text", 1), `"end_turn"`, `"end_turn"`},
		{"vllm", "/v1/responses", `{"object":"response","status":END}`, `"completed"`, `"completed"`},
		{
			"vllm",
			"/v1/responses",
			`data: {"type":"response.completed","response":{"status":END}}` + "\n\n",
			`"completed"`,
			`"completed"`,
		},
	} {
		for _, mode := range []resume.Mode{resume.Always, resume.Never} {
			t.Run(fmt.Sprint(c.kind, c.path, " ", mode), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var calls atomic.Int64
					mux, w := http.NewServeMux(), gatetest.NewWorld(t)
					mux.HandleFunc("/metrics", func(w http.ResponseWriter, r *http.Request) {
						if r.Header.Get("Accept-Encoding") != "" {
							t.Error("SGLang would compress its metrics")
						}
						fmt.Fprintf(w, "vllm:request_success_total{finished_reason=\"abort\"} %[1]d\n"+
							"sglang:num_aborted_requests_total %[1]d\n"+
							"sglang:request_time_per_output_token_seconds_count %d\n",
							min(calls.Load(), 1),
							max(calls.Load(), 1))
					})
					mux.HandleFunc(c.path, func(w http.ResponseWriter, r *http.Request) {
						body := strings.Replace(c.body, "END", c.finished, 1)
						if calls.Add(1) == 1 {
							body = strings.Replace(c.body, "END", c.aborted, 1)
						}
						if strings.HasPrefix(body, "data:") {
							gatetest.Respond(w, r, "text/event-stream", body)
							return
						}
						w.Header().Set("Content-Type", "application/json")
						_, _ = io.WriteString(w, body)
					})
					w.Serve(w.Add("n1", mux, func(cfg *proxy.Config) { cfg.Instances[0].Kind = c.kind }), 7)
					_, got, err := gatetest.TryAsk(
						t,
						w.Add("n2", nil, gatetest.InferenceGroup, gatetest.WithResume(mode)),
						"POST",
						c.path,
						`{"messages":[],"input":""}`,
						"Accept-Encoding",
						"gzip",
					)
					if mode == resume.Always &&
						(err != nil || calls.Load() != 2 || got != strings.Replace(c.body, "END", c.finished, 1)) ||
						mode == resume.Never &&
							(calls.Load() != 1 ||
								!strings.Contains(got, "the model server aborted the request") ||
								strings.Contains(got, strings.Replace(c.body, "END", c.aborted, 1))) {
						t.Errorf("%d calls, %v after %s", calls.Load(), err, got)
					}
				})
			})
		}
	}
}

// These requests are never retried, but their aborts are errors too.
func TestAbort_OtherPaths(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct{ path, contentType, body string }{
			{"/invocations", "application/json", `{"choices":[{"finish_reason":"abort"}]}`},
			{"/invocations", "text/event-stream", abortChunks},
			{
				"/vertex_generate",
				"application/json",
				`{"predictions":[{"meta_info":{"finish_reason":{"type":"abort"}}}]}`,
			},
		} {
			w := gatetest.NewWorld(t)
			n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if c.contentType == "application/json" {
					w.Header().Set("Content-Length", fmt.Sprint(len(c.body)))
				}
				gatetest.Respond(w, r, c.contentType, c.body)
			}), gatetest.InferenceGroup)
			w.Serve(n, 7)
			_, got, _ := gatetest.TryAsk(t, n, "POST", c.path, "{}")
			if !strings.Contains(got, "the model server aborted the request") {
				t.Errorf("%s: %s", c.path, got)
			}
		}
	})
}

// A paused vLLM is healthy by /health. It must not use up the attempts of the streams that it
// aborted.
func TestAbort_PausedServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls, checks atomic.Int64
		mux, w := http.NewServeMux(), gatetest.NewWorld(t)
		next := w.Add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			gatetest.Respond(w, r, "text/event-stream", gatetest.LastChunks)
		}), gatetest.InferenceGroup)
		mux.HandleFunc("/health", func(http.ResponseWriter, *http.Request) {})
		mux.HandleFunc("/health_generate", func(rw http.ResponseWriter, _ *http.Request) {
			rw.WriteHeader(http.StatusServiceUnavailable)
			if checks.Add(1) == 3 {
				w.Serve(next, 9)
			}
		})
		mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
			calls.Add(1)
			gatetest.Respond(w, r, "text/event-stream", abortChunks)
		})
		w.Serve(w.Add("n1", mux), 7)
		_, got, err := gatetest.TryAsk(t, next, "POST", gatetest.ChatPath, `{"messages":[]}`)
		if err != nil || got != gatetest.LastChunks || calls.Load() != 1 {
			t.Errorf("%d calls, %v after %s", calls.Load(), err, got)
		}
	})
}

func TestAbort_ServersOwnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const own = `data: {"error":{"message":"the parser failed","type":"InternalServerError","code":500}}` + "\n\n"
		for _, health := range []int{http.StatusOK, http.StatusServiceUnavailable} {
			mux, w := http.NewServeMux(), gatetest.NewWorld(t)
			mux.HandleFunc("/health", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(health) })
			mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
				gatetest.Respond(w, r, "text/event-stream", gatetest.ToolChunk+own)
			})
			w.Serve(w.Add("n1", mux), 7)
			_, got, _ := gatetest.TryAsk(t, w.Add("n2", nil, gatetest.InferenceGroup), "POST", gatetest.ChatPath,
				`{"messages":[]}`)
			if (got == gatetest.ToolChunk+own) != (health == http.StatusOK) ||
				!strings.Contains(got, "the parser failed") ||
				strings.Contains(got, "was lost") {
				t.Errorf("with health %d: %s", health, got)
			}
		}
	})
}
