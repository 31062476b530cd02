// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/resume"
)

const abortChunks = `data: {"choices":[{"delta":{},"finish_reason":"abort"}]}` + "\n\ndata: [DONE]\n\n"

// An aborted response is retried, or else ends in an error. In each body, END stands for the ending.
func TestAbort(t *testing.T) {
	const messageEvents = `data: {"type":"content_block_start","index":0,"content_block":{"type":"tool_use"}}` + "\n\n" +
		`data: {"type":"message_delta","delta":{"stop_reason":END}}` + "\n\n" + `data: {"type":"message_stop"}` + "\n\n"
	for _, c := range []struct{ kind, path, body, aborted, finished string }{
		{"", chatPath, `{"choices":[{"finish_reason":END}]}`, `"abort"`, `"stop"`},
		{"", chatPath, `{"object":"chat.completion","system_fingerprint":"fp_ollama","choices":[{"finish_reason":END}]}`, "null", `"stop"`},
		{"", chatPath, toolChunk + "END", abortChunks, lastChunks},
		{"", "/generate", `[{"text":"a"},{"meta_info":{"finish_reason":{"type":END}}}]`, `"abort"`, `"stop"`},
		{"", "/api/chat", `{"created_at":"","done":END}`, "false", "true"},
		{"", "/v1/messages", `{"type":"message","role":"assistant","usage":{},"stop_reason":END}`, "null", `"end_turn"`},
		{"", "/v1/messages", messageEvents, "null", `"tool_use"`},
		{"", "/v1/responses", `{"object":"response","status":END}`, `"cancelled"`, `"completed"`},
		{"", "/v1/responses", `{"object":"response","status":END}`, `"failed","error":{"code":"server_error"}`, `"completed"`},
		{"sglang", "/v1/messages", strings.Replace(messageEvents, "tool_use", "text", 1), `"end_turn"`, `"end_turn"`},
		{"vllm", "/v1/responses", `{"object":"response","status":END}`, `"completed"`, `"completed"`},
		{"vllm", "/v1/responses", `data: {"type":"response.completed","response":{"status":END}}` + "\n\n", `"completed"`, `"completed"`},
	} {
		for _, mode := range []resume.Mode{resume.Always, resume.Never} {
			t.Run(fmt.Sprint(c.kind, c.path, " ", mode), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var calls atomic.Int64
					mux, w := http.NewServeMux(), newWorld(t)
					mux.HandleFunc("/metrics", func(w http.ResponseWriter, r *http.Request) {
						if r.Header.Get("Accept-Encoding") != "" {
							t.Error("SGLang would compress its metrics")
						}
						fmt.Fprintf(w, "vllm:request_success_total{finished_reason=\"abort\"} %[1]d\nsglang:num_aborted_requests_total %[1]d\n"+
							"sglang:request_time_per_output_token_seconds_count %d\n", min(calls.Load(), 1), max(calls.Load(), 1))
					})
					mux.HandleFunc(c.path, func(w http.ResponseWriter, r *http.Request) {
						body := strings.Replace(c.body, "END", c.finished, 1)
						if calls.Add(1) == 1 {
							body = strings.Replace(c.body, "END", c.aborted, 1)
						}
						if strings.HasPrefix(body, "data:") {
							respond(w, r, "text/event-stream", body)
							return
						}
						w.Header().Set("Content-Type", "application/json")
						_, _ = io.WriteString(w, body)
					})
					w.serve(w.add("n1", mux, func(cfg *Config) { cfg.Instances[0].Kind = c.kind }), 7)
					_, got, err := tryAsk(t, w.add("n2", nil, inferenceGroup, routed(mode)), "POST", c.path, `{"messages":[],"input":""}`, "Accept-Encoding", "gzip")
					if mode == resume.Always && (err != nil || calls.Load() != 2 || got != strings.Replace(c.body, "END", c.finished, 1)) ||
						mode == resume.Never && (calls.Load() != 1 || !strings.Contains(got, "the model server aborted the request") || strings.Contains(got, strings.Replace(c.body, "END", c.aborted, 1))) {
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
			{"/vertex_generate", "application/json", `{"predictions":[{"meta_info":{"finish_reason":{"type":"abort"}}}]}`},
		} {
			w := newWorld(t)
			n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if c.contentType == "application/json" {
					w.Header().Set("Content-Length", fmt.Sprint(len(c.body)))
				}
				respond(w, r, c.contentType, c.body)
			}), inferenceGroup)
			w.serve(n, 7)
			if _, got, _ := tryAsk(t, n, "POST", c.path, "{}"); !strings.Contains(got, "the model server aborted the request") {
				t.Errorf("%s: %s", c.path, got)
			}
		}
	})
}

// A paused vLLM is healthy by /health. It must not use up the attempts of the streams that it aborted.
func TestAbort_PausedServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls, checks atomic.Int64
		mux, w := http.NewServeMux(), newWorld(t)
		next := w.add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { respond(w, r, "text/event-stream", lastChunks) }), inferenceGroup)
		mux.HandleFunc("/health", func(http.ResponseWriter, *http.Request) {})
		mux.HandleFunc("/health_generate", func(rw http.ResponseWriter, _ *http.Request) {
			if rw.WriteHeader(http.StatusServiceUnavailable); checks.Add(1) == 3 {
				w.serve(next, 9)
			}
		})
		mux.HandleFunc(chatPath, func(w http.ResponseWriter, r *http.Request) {
			calls.Add(1)
			respond(w, r, "text/event-stream", abortChunks)
		})
		w.serve(w.add("n1", mux), 7)
		if _, got, err := tryAsk(t, next, "POST", chatPath, `{"messages":[]}`); err != nil || got != lastChunks || calls.Load() != 1 {
			t.Errorf("%d calls, %v after %s", calls.Load(), err, got)
		}
	})
}

func TestAbort_ServersOwnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const own = `data: {"error":{"message":"the parser failed","type":"InternalServerError","code":500}}` + "\n\n"
		for _, health := range []int{http.StatusOK, http.StatusServiceUnavailable} {
			mux, w := http.NewServeMux(), newWorld(t)
			mux.HandleFunc("/health", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(health) })
			mux.HandleFunc(chatPath, func(w http.ResponseWriter, r *http.Request) { respond(w, r, "text/event-stream", toolChunk+own) })
			w.serve(w.add("n1", mux), 7)
			_, got, _ := tryAsk(t, w.add("n2", nil, inferenceGroup), "POST", chatPath, `{"messages":[]}`)
			if (got == toolChunk+own) != (health == http.StatusOK) || !strings.Contains(got, "the parser failed") || strings.Contains(got, "was lost") {
				t.Errorf("with health %d: %s", health, got)
			}
		}
	})
}

// A crashed primary reports no model while it still has the lease.
func TestResume_ModelUnknownForAMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var crashed atomic.Bool
		w, server := newWorld(t), newHalfway(t, 12)
		next := w.add("n2", newHalfway(t, 0))
		w.serve(w.add("n1", server), 7)
		entry := w.add("n3", nil, inferenceGroup, func(c *Config) {
			c.Model = func(_, node string) string {
				if node == "n1" && crashed.Load() {
					w.serve(next, 9)
					return ":"
				}
				return "m:1"
			}
		})
		got, err := interrupted(t, entry, chatPath, completion(chatPath, ""), func() { crashed.Store(true); close(server.die) })
		if err != nil || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("%v after %s", err, got)
		}
	})
}
