// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestTools_BindOnlyIfTheServerMayAct(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			kind, tool string
			retried    bool
		}{
			{"vllm", "web_search", true},
			{"", "web_search_preview", true},
			{"llamacpp", "mcp", true},
			{"ollama", "code_interpreter", true},
			{"vllm", "mcp", false},
			{"sglang", "code_interpreter", false},
			{"", "new_tool", false},
		} {
			var calls atomic.Int64
			mux, w := http.NewServeMux(), gatetest.NewWorld(t)
			mux.HandleFunc("/v1/responses", func(w http.ResponseWriter, r *http.Request) {
				gatetest.Respond(w, r, "application/json", "{")
				if calls.Add(1) == 1 {
					panic(http.ErrAbortHandler)
				}
				_, _ = io.WriteString(w, "}")
			})
			w.Serve(w.Add("n1", mux), 7)
			entry := w.Add("n2", nil, gatetest.InferenceGroup, gatetest.OfKind(c.kind))
			_, got, err := gatetest.TryAsk(t, entry, "POST", "/v1/responses",
				`{"tools":[{"type":"function"},{"type":"`+c.tool+`"}]}`)
			if retried := err == nil && got == "{}"; retried != c.retried {
				t.Errorf("%+v: %d calls, %v after %q", c, calls.Load(), err, got)
			}
		}
	})
}

func TestResend(t *testing.T) {
	const events, document = "text/event-stream", "application/json"
	for name, c := range map[string]struct {
		mode                                   resume.Mode
		path, request, contentType, part, rest string
		saved                                  bool
		unprotected                            string
	}{
		"opening event": {
			"", gatetest.ChatPath, `{"n":2}`, events, gatetest.RoleChunk, gatetest.LastChunks, true, "",
		},
		"half a document": {"", "/v1/embeddings", "{}", document, `{"data":`, "[]}", true, ""},
		"20 MB": {
			"",
			"/v1/responses",
			`{"input":"` + strings.Repeat("x", 20e6) + `"}`,
			document,
			"{",
			"}",
			true,
			"",
		},
		"held tool call": {
			resume.Always, gatetest.ChatPath, `{"messages":[]}`, events, gatetest.RoleChunk + gatetest.ToolChunk,
			gatetest.LastChunks, true, "",
		},
		"sent tool call": {
			"", gatetest.ChatPath, `{"messages":[]}`, events, gatetest.RoleChunk + gatetest.ToolChunk,
			gatetest.LastChunks, false, dialect.CauseTool,
		},
		"unverified": {
			"", gatetest.ChatPath, `{"messages":[]}`, events, gatetest.TextChunk, gatetest.LastChunks, false,
			dialect.CauseServer,
		},
		"off": {resume.Never, "/v1/embeddings", "{}", document, "{", "}", false, ""},
		"stored response": {
			"", "/v1/responses", `{"previous_response_id":"r"}`, document, "{", "}", false, dialect.CauseStateful,
		},
		"server-side tool": {
			"", "/v1/responses", `{"tools":[{"type":"mcp"}]}`, document, "{", "}", false, dialect.CauseStateful,
		},
		"sequence": {
			"", "/v2/models/m/infer", `{"parameters":{"sequence_id":1}}`, document, "", "{}", false,
			dialect.CauseStateful,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if gatetest.WithAllFeatures(t) && c.path == "/v1/responses" {
					return // it would need a cluster for the store, see testcluster
				}
				var calls atomic.Int64
				mux, w := http.NewServeMux(), gatetest.NewWorld(t)
				mux.HandleFunc(c.path, func(w http.ResponseWriter, r *http.Request) {
					gatetest.Respond(w, r, c.contentType, c.part)
					if calls.Add(1) == 1 {
						panic(http.ErrAbortHandler)
					}
					_, _ = io.WriteString(w, c.rest)
				})
				w.Serve(w.Add("n1", mux), 7)
				entry := w.Add("n2", nil, gatetest.InferenceGroup, gatetest.WithResume(c.mode))
				_, got, err := gatetest.TryAsk(t, entry, "POST", c.path, c.request)
				if (err == nil && got == c.part+c.rest) != c.saved || (calls.Load() == 2) != c.saved {
					t.Errorf("%d calls, %v after %q", calls.Load(), err, got)
				}
				gatetest.Until(t, gatetest.Equals("requests", entry.Requests, 0))
				if c.unprotected == dialect.CauseServer && len(entry.Gate.Warnings()) != 1 {
					t.Errorf("warnings: %q", entry.Gate.Warnings())
				}
				if got := entry.Counts(
					"hastate_gate_unprotected_total",
				); strings.TrimSuffix(got, " 1") != c.unprotected {
					t.Errorf("unprotected: %q, want %q", got, c.unprotected)
				}
			})
		})
	}
}

func TestResend_ServerError(t *testing.T) {
	for name, c := range map[string]struct {
		health, want int
		calls        int64
		shouldRetry  string
	}{
		"dead engine":     {http.StatusServiceUnavailable, http.StatusOK, 1, ""},
		"healthy server":  {http.StatusOK, http.StatusInternalServerError, 1, ""},
		"no health route": {http.StatusNotFound, http.StatusInternalServerError, 3, "false"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls, checks atomic.Int64
				w := gatetest.NewWorld(t)
				next := w.Add("n2", gatetest.Echo, gatetest.InferenceGroup)
				w.Serve(w.Add("n1", http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/health_generate" {
						http.NotFound(rw, r)
					} else if r.URL.Path != "/health" {
						calls.Add(1)
						rw.WriteHeader(http.StatusInternalServerError)
					} else {
						rw.WriteHeader(c.health)
						if checks.Add(1) == 3 && c.health == http.StatusServiceUnavailable {
							w.Serve(next, 9)
						}
					}
				})), 7)
				res, text := gatetest.Ask(t, next, "POST", gatetest.ChatPath, "{}")
				if res.StatusCode != c.want ||
					calls.Load() != c.calls ||
					res.Header.Get(protocol.HeaderShouldRetry) != c.shouldRetry {
					t.Errorf("%d calls: %d %v %s", calls.Load(), res.StatusCode, res.Header, text)
				}
			})
		})
	}
}
