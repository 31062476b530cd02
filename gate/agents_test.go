// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/internal/protocol"
)

func ofKind(kind string) func(*Config) {
	return func(c *Config) { c.Kind = func(string) string { return kind } }
}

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
			mux, w := http.NewServeMux(), newWorld(t)
			mux.HandleFunc("/v1/responses", func(w http.ResponseWriter, r *http.Request) {
				if respond(w, r, "application/json", "{"); calls.Add(1) == 1 {
					panic(http.ErrAbortHandler)
				}
				_, _ = io.WriteString(w, "}")
			})
			w.serve(w.add("n1", mux), 7)
			entry := w.add("n2", nil, inferenceGroup, ofKind(c.kind))
			_, got, err := tryAsk(t, entry, "POST", "/v1/responses", `{"tools":[{"type":"function"},{"type":"`+c.tool+`"}]}`)
			if retried := err == nil && got == "{}"; retried != c.retried {
				t.Errorf("%+v: %d calls, %v after %q", c, calls.Load(), err, got)
			}
		}
	})
}

func TestAPIKeys_WebPageNeedsNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Header.Get("Authorization")) })
		for kind, pageStatus := range map[string]int{"llamacpp": 200, "vllm": 401, "": 401} {
			w := newWorld(t)
			w.serve(w.add("n1", server, withKeys(t)), 7)
			entry := w.add("n2", nil, withKeys(t), ofKind(kind))
			for request, want := range map[string]int{
				"GET /": pageStatus, "GET /bundle.js?v=1": pageStatus, "GET /_app/immutable/bundle.1.js": pageStatus,
				"GET /props": 401, "GET /_app/../props": 401, "GET /_app/%2e%2e/props": 401, "POST /": 401, "POST " + chatPath: 401,
			} {
				method, path, _ := strings.Cut(request, " ")
				if res, text := ask(t, entry, method, path, ""); res.StatusCode != want || want == 200 && text != "" {
					t.Errorf("%s, %s: got %d %q, want %d and no key at the server", kind, request, res.StatusCode, text, want)
				}
			}
		}
	})
}

func TestRequestID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log, err := os.Create(filepath.Join(t.TempDir(), "log"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = log.Close() })
		logged := func(c *Config) {
			c.AccessLog, c.Protect, c.Logger = true, true, slog.New(slog.NewTextHandler(log, nil))
		}
		w := newWorld(t)
		w.serve(w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/version" {
				w.Header().Set(protocol.HeaderPublicID, "from-server")
			}
		}), logged), 7)
		entry := w.add("n2", nil, logged)
		for _, c := range []struct {
			path, sent, want string
			gates            int64
		}{
			{"/health", "", "req_", 2},
			{"/health", "from-client", "from-client", 2},
			{"/version", "other", "from-server", 2},
			{"/health", "two words", "req_", 2},
			{"/health", strings.Repeat("x", maxRequestID+1), "req_", 2},
			{"/refused", "", "req_", 1},
		} {
			res, _ := ask(t, entry, "GET", c.path, "", protocol.HeaderPublicID, c.sent)
			ids := res.Header.Values(protocol.HeaderPublicID)
			if len(ids) != 1 || !strings.HasPrefix(ids[0], c.want) {
				t.Fatalf("%+v: got %q", c, ids)
			}
			until(t, equals("log lines with "+ids[0], func() int64 {
				text, _ := os.ReadFile(log.Name())
				return int64(strings.Count(string(text), "request_id="+ids[0]+" "))
			}, c.gates))
		}
	})
}
