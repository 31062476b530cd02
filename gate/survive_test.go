// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/resume"
)

func inferenceGroup(c *Config) {
	c.Inference, c.cooldown = func(string) bool { return true }, 5*time.Millisecond
}

// respond sends the headers and a part of a response.
func respond(w http.ResponseWriter, r *http.Request, contentType, part string) {
	_, _ = io.Copy(io.Discard, r.Body)
	w.Header().Set("Content-Type", contentType)
	_, _ = io.WriteString(w, part)
	_ = http.NewResponseController(w).Flush()
}

const (
	roleChunk  = `data: {"choices":[{"delta":{"role":"assistant"}}]}` + "\n\n"
	textChunk  = `data: {"id":"chatcmpl-1","object":"chat.completion.chunk","created":1798370314,"model":"m","choices":[{"index":0,"delta":{"content":" word"},"logprobs":null,"finish_reason":null}]}` + "\n\n"
	toolChunk  = `data: {"choices":[{"delta":{"tool_calls":[{"index":0,"function":{"name":"f"}}]}}]}` + "\n\n"
	lastChunks = `data: {"choices":[{"delta":{},"finish_reason":"stop"}]}` + "\n\ndata: [DONE]\n\n"
)

func TestResend(t *testing.T) {
	const events, document = "text/event-stream", "application/json"
	for name, c := range map[string]struct {
		mode                                   resume.Mode
		path, request, contentType, part, rest string
		saved                                  bool
		unprotected                            string
	}{
		"opening event":    {"", chatPath, `{"n":2}`, events, roleChunk, lastChunks, true, ""},
		"half a document":  {"", "/v1/embeddings", "{}", document, `{"data":`, "[]}", true, ""},
		"20 MB":            {"", "/v1/responses", `{"input":"` + strings.Repeat("x", 20e6) + `"}`, document, "{", "}", true, ""},
		"held tool call":   {resume.Always, chatPath, `{"messages":[]}`, events, roleChunk + toolChunk, lastChunks, true, ""},
		"sent tool call":   {"", chatPath, `{"messages":[]}`, events, roleChunk + toolChunk, lastChunks, false, dialect.CauseTool},
		"unverified":       {"", chatPath, `{"messages":[]}`, events, textChunk, lastChunks, false, dialect.CauseServer},
		"off":              {resume.Never, "/v1/embeddings", "{}", document, "{", "}", false, ""},
		"stored response":  {"", "/v1/responses", `{"previous_response_id":"r"}`, document, "{", "}", false, dialect.CauseStateful},
		"server-side tool": {"", "/v1/responses", `{"tools":[{"type":"mcp"}]}`, document, "{", "}", false, dialect.CauseStateful},
		"sequence":         {"", "/v2/models/m/infer", `{"parameters":{"sequence_id":1}}`, document, "", "{}", false, dialect.CauseStateful},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if withAllFeatures(t) && c.path == "/v1/responses" {
					return // it would need a cluster for the store, see testcluster
				}
				var calls atomic.Int64
				mux, w := http.NewServeMux(), newWorld(t)
				mux.HandleFunc(c.path, func(w http.ResponseWriter, r *http.Request) {
					if respond(w, r, c.contentType, c.part); calls.Add(1) == 1 {
						panic(http.ErrAbortHandler)
					}
					_, _ = io.WriteString(w, c.rest)
				})
				w.serve(w.add("n1", mux), 7)
				entry := w.add("n2", nil, inferenceGroup, routed(c.mode))
				_, got, err := tryAsk(t, entry, "POST", c.path, c.request)
				if (err == nil && got == c.part+c.rest) != c.saved || (calls.Load() == 2) != c.saved {
					t.Errorf("%d calls, %v after %q", calls.Load(), err, got)
				}
				until(t, equals("requests", entry.gate.requests.Load, 0))
				if c.unprotected == dialect.CauseServer && len(entry.gate.Warnings()) != 1 {
					t.Errorf("warnings: %q", entry.gate.Warnings())
				}
				if got := counts(t, entry.gate.metrics.unprotected); strings.TrimSuffix(got, " 1") != c.unprotected {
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
		"no health route": {http.StatusNotFound, http.StatusInternalServerError, 2, "false"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var calls, checks atomic.Int64
				w := newWorld(t)
				next := w.add("n2", echo, inferenceGroup)
				w.serve(w.add("n1", http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
					if r.URL.Path == "/health_generate" {
						http.NotFound(rw, r)
					} else if r.URL.Path != "/health" {
						calls.Add(1)
						rw.WriteHeader(http.StatusInternalServerError)
					} else if rw.WriteHeader(c.health); checks.Add(1) == 3 && c.health == http.StatusServiceUnavailable {
						w.serve(next, 9)
					}
				})), 7)
				if res, text := ask(t, next, "POST", chatPath, "{}"); res.StatusCode != c.want || calls.Load() != c.calls || res.Header.Get(protocol.HeaderShouldRetry) != c.shouldRetry {
					t.Errorf("%d calls: %d %v %s", calls.Load(), res.StatusCode, res.Header, text)
				}
			})
		})
	}
}

func TestResume_OtherModelVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		next := w.add("n2", newHalfway(t, 0), inferenceGroup, func(c *Config) { c.Model = func(_, node string) string { return node } })
		old := w.add("n1", newHalfway(t, 12))
		w.standbys = []string{"n2"}
		w.serve(old, 7)
		got, err := interrupted(t, next, textPath, completion(textPath, ""), func() {
			if old.drain().AskToMove(t.Context(), "n2", protocol.DrainCount) != 0 {
				t.Error("a drain would move the stream")
			}
			w.serve(next, 9)
		})
		if err == nil || !strings.Contains(got, "another model version") {
			t.Errorf("%v after %s", err, got)
		}
	})
}

// The first server never finishes, so the drain ends only if the stream moves.
func TestDrain_MovesStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, entry := range []string{"n1", "n2"} {
			w := newWorld(t)
			old, next := w.add("n1", newHalfway(t, 12), inferenceGroup), w.add("n2", newHalfway(t, 0), inferenceGroup)
			w.standbys = []string{"n2"}
			w.serve(old, 7)
			got, err := interrupted(t, w.nodes[entry], chatPath, completion(chatPath, ""), func() {
				until(t, equals("movable streams", func() int64 {
					return int64(old.drain().AskToMove(t.Context(), entry, protocol.DrainCount))
				}, 1))
				old.hold(0, false)
				if err := old.gate.Drained(t.Context(), "default"); err != nil {
					t.Error(err)
				}
				w.serve(next, 9)
			})
			if err != nil || !strings.HasSuffix(plain(t, got), "data: [DONE]\n\n") {
				t.Errorf("through %s: %v after %s", entry, err, got)
			}
			if lines := w.nodes[entry].gate.Warnings(); len(lines) > 0 {
				t.Errorf("status: %q", lines)
			}
		}
	})
}

func TestDrain_FinishesInPlaceWithFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, survives := range []bool{true, false} {
			w, more := newWorld(t), make(chan struct{})
			old := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				respond(w, r, "text/event-stream", strings.Repeat(toolChunk, 20))
				<-more
				_, _ = io.WriteString(w, lastChunks)
			}), func(c *Config) { c.Instances[0].SurvivesDemotion = survives })
			next := w.add("n2", echo, func(c *Config) { c.Fallback = &Fallback{Targets: []string{FallbackStandby}} })
			w.serve(old, 7)
			got, err := interrupted(t, next, chatPath, "{}", func() {
				old.gate.Cut("default")
				w.serve(next, 9)
				close(more)
			})
			if (err == nil && strings.HasSuffix(got, lastChunks)) != survives {
				t.Errorf("server survives demotion %v: %v after %s", survives, err, got)
			}
		}
	})
}

func TestClientLimits_DailyQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", echo, func(c *Config) { c.Clients = &ClientLimits{Rate: "1/day"} })
		w.serve(n, 7)
		ask(t, n, "POST", chatPath, "{}")
		res, _ := ask(t, n, "POST", chatPath, "{}", "Origin", "https://app.example.org")
		if h := res.Header; res.StatusCode != http.StatusTooManyRequests || h.Get(protocol.HeaderShouldRetry) != "false" || h.Get("Access-Control-Allow-Origin") != "*" {
			t.Errorf("%d %v", res.StatusCode, h)
		}
		if res, _ := ask(t, n, "GET", "/v1/models", ""); res.StatusCode != http.StatusOK {
			t.Errorf("listing models: %d", res.StatusCode)
		}
	})
}

func TestFallback_NoVectorsFromAnotherModel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		provider := newServer(t, echo)
		defer provider.Close()
		n := newWorld(t).add("n1", nil, func(c *Config) {
			c.Fallback, c.Limits.HoldTime = &Fallback{Targets: []string{provider.URL}, Model: "other"}, 50*time.Millisecond
		})
		for path, want := range map[string]int{chatPath: 200, "/v1/embeddings": 503, "/api/embed": 503, "/v1/rerank": 503, "/score": 503} {
			if res, _ := ask(t, n, "POST", path, "{}"); res.StatusCode != want {
				t.Errorf("%s: %d, want %d", path, res.StatusCode, want)
			}
		}
	})
}

// BenchmarkResume compares undisturbed streams through two gates. The server flushes each event as
// fast as it can. The modes alternate, so that load on the machine affects both.
func BenchmarkResume(b *testing.B) {
	const events = 1000
	mux, w := http.NewServeMux(), newWorld(b)
	mux.HandleFunc(chatPath, func(w http.ResponseWriter, r *http.Request) {
		respond(w, r, "text/event-stream", roleChunk)
		for range events {
			_, _ = io.WriteString(w, textChunk)
			_ = http.NewResponseController(w).Flush()
		}
		_, _ = io.WriteString(w, lastChunks)
	})
	w.serve(w.add("n1", mux), 7)
	gates := []*node{w.add("off", nil, routed(resume.Never)), w.add("auto", nil, routed(resume.Auto))}
	client := &http.Client{Transport: &http.Transport{}}
	defer client.CloseIdleConnections()
	var took [2]time.Duration
	for b.Loop() {
		for i, n := range gates {
			began := time.Now()
			res, err := client.Post("http://"+n.address+chatPath, "application/json", strings.NewReader(`{"messages":[]}`))
			if err != nil {
				b.Fatal(err)
			}
			if _, err := io.Copy(io.Discard, res.Body); errors.Join(err, res.Body.Close()) != nil {
				b.Fatal(err)
			}
			took[i] += time.Since(began)
		}
	}
	b.ReportMetric(float64(b.N*events)/took[1].Seconds(), "events/s")
	b.ReportMetric(took[0].Seconds()/took[1].Seconds(), "auto/off")
}
