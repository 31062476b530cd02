// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/gate/internal/clientside"
	"github.com/hastate/hastate/gate/resume"
)

// halfway is a model server that stops in the middle of an event of its first answer.
type halfway struct {
	t      testing.TB
	engine *engine.Engine
	// events it sends before that; 0: it does not stop.
	events int
	asked  atomic.Int64
	// die breaks the connection then; until that it hangs.
	die chan struct{}
}

func newHalfway(t testing.TB, events int) *halfway {
	t.Helper()
	e := engine.New(engine.Config{Dialect: "vllm"})
	if err := e.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { e.Kill(); <-e.Done() })
	<-e.Loaded()
	return &halfway{t: t, engine: e, events: events, die: make(chan struct{})}
}

func (h *halfway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	first := resume.Completion(r.URL.Path) && h.asked.Add(1) == 1
	req, err := http.NewRequestWithContext(r.Context(), r.Method, h.engine.URL()+r.URL.Path, r.Body)
	if err != nil {
		h.t.Error(err)
		return
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dialContext, DisableKeepAlives: true}}
	res, err := client.Do(req)
	if err != nil {
		return // the gate has left
	}
	defer res.Body.Close()
	w.Header().Set("Content-Type", res.Header.Get("Content-Type"))
	w.WriteHeader(res.StatusCode)
	scanner := bufio.NewScanner(res.Body)
	for sent := 0; scanner.Scan(); {
		line := scanner.Text()
		if line != "" {
			sent++
		}
		if first && h.events > 0 && sent > h.events {
			_, _ = io.WriteString(w, line[:len(line)/2])
			_ = http.NewResponseController(w).Flush()
			select {
			case <-h.die:
			case <-r.Context().Done():
			}
			panic(http.ErrAbortHandler)
		}
		_, _ = io.WriteString(w, line+"\n")
		_ = http.NewResponseController(w).Flush()
	}
}

// interrupted asks for a stream, and does something when some of it has arrived.
func interrupted(t *testing.T, n *node, path, content string, do func()) (string, error) {
	t.Helper()
	res, err := browser(t).Post("http://"+n.address+path, "application/json", strings.NewReader(content))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	first := make([]byte, 1000)
	if _, err := io.ReadFull(res.Body, first); err != nil {
		t.Fatal(err)
	}
	do()
	rest, err := io.ReadAll(res.Body)
	return string(first) + string(rest), err
}

const chatPath, textPath = "/v1/chat/completions", "/v1/completions"

// completion is a request for a stream of 40 tokens.
func completion(path, more string) string {
	ask := `"prompt":"hello"`
	if path == chatPath {
		ask = `"messages":[{"role":"user","content":"hello"}]`
	}
	return `{` + ask + `,"stream":true,"max_tokens":40` + more + `}`
}

var changing = regexp.MustCompile(`"(created|id)":("[^"]*"|[0-9]+)`)

// plain is a stream without what differs from one run to the next. Within one it must not.
func plain(t *testing.T, stream string) string {
	t.Helper()
	names := map[string]bool{}
	for _, name := range changing.FindAllString(stream, -1) {
		names[name] = true
	}
	if len(names) != 2 {
		t.Errorf("one answer has the names %v", names)
	}
	return changing.ReplaceAllString(keepAliveChunk.ReplaceAllString(stream, ""), `"$1":0`)
}

// keepAliveChunk is what the gate adds to a stream whose next server takes seconds to respond.
var keepAliveChunk = regexp.MustCompile(`data: \{.*"choices":\[\{"index":0,("delta":\{("content":"")?\}|"text":""),"finish_reason":null\}\]\}\n\n`)

func routed(mode resume.Mode) func(*Config) {
	return func(c *Config) { c.Routes = []Route{{Resume: mode}} }
}

// resumes is what the metrics of a gate say of streams that have lost a primary.
func resumes(t *testing.T, n *node) string {
	t.Helper()
	return counts(t, n.counter("resumes"))
}

// counts lists the values of a counter by its second label.
func counts(t *testing.T, counter *prometheus.CounterVec) string {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(counter)
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, f := range families {
		for _, m := range f.GetMetric() {
			all = append(all, fmt.Sprint(m.GetLabel()[1].GetValue(), " ", m.GetCounter().GetValue()))
		}
	}
	return strings.Join(all, ", ")
}

// TestResume: a stream whose primary is lost ends as if nothing had been.
func TestResume(t *testing.T) {
	// lose ends the primary or its lease.
	for _, c := range []struct {
		name string
		// through: the client is connected to the gate of another node.
		through bool
		lose    func(old, next *node, server *halfway)
	}{
		{"the host is lost", true, func(old, next *node, _ *halfway) {
			old.stop()
			old.instance.CloseClientConnections()
			old.w.serve(next, 9)
		}},
		{"the host hangs", true, func(old, next *node, _ *halfway) {
			old.w.see(old.id, Primary{Node: old.id, Epoch: 7, Exists: true})
			next.hold(9, false)
			old.w.mu.Lock()
			old.w.primary = Primary{Node: next.id, Epoch: 9, Exists: true}
			old.w.mu.Unlock()
			old.w.notify()
		}},
		{"the lease ends, through another gate", true, func(old, next *node, _ *halfway) { old.w.serve(next, 9) }},
		{"the lease ends, beside the gate", false, func(old, next *node, _ *halfway) { old.w.serve(next, 9) }},
		{"the server starts again, through another gate", true, func(_, _ *node, server *halfway) { close(server.die) }},
		{"the server starts again, beside the gate", false, func(_, _ *node, server *halfway) { close(server.die) }},
	} {
		for _, mode := range []resume.Mode{resume.Same, resume.Any} {
			for _, path := range []string{chatPath, textPath} {
				t.Run(fmt.Sprint(c.name, " ", mode, " ", path), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						w := newWorld(t)
						server, other := newHalfway(t, 12), newHalfway(t, 0)
						old, next := w.add("n1", server, routed(mode)), w.add("n2", other, routed(mode))
						entry := old
						if c.through {
							entry = w.add("n3", nil, routed(mode))
						}
						w.serve(old, 7)
						more := `,"temperature":0`
						if mode == resume.Same {
							more += `,"stream_options":{"include_usage":true}`
						}
						got, err := interrupted(t, entry, path, completion(path, more), func() { c.lose(old, next, server) })
						if err != nil {
							t.Fatalf("%v after %q", err, got)
						}
						_, want := ask(t, next, "POST", path, completion(path, more))
						if got, want := plain(t, got), plain(t, want); got != want {
							t.Errorf("the client has got\n%s\nnot\n%s", got, want)
						}
						if text := resumes(t, entry); text != "resumed 1" {
							t.Errorf("metrics: %q", text)
						}
						until(t, func() error {
							if n := entry.gate.shared.Kept.Load(); n != 0 {
								return fmt.Errorf("%d bytes are still kept", n)
							}
							return nil
						})
					})
				})
			}
		}
	}
}

// TestResume_AnyTail: what was sampled at random is gone on with, not made again.
func TestResume_AnyTail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		server, other := newHalfway(t, 12), newHalfway(t, 0)
		old, next := w.add("n1", server, routed(resume.Any)), w.add("n2", other)
		w.serve(old, 7)
		got, err := interrupted(t, old, chatPath, completion(chatPath, ""), func() { w.serve(next, 9) })
		if err != nil {
			t.Fatal(err)
		}
		// Half a character has no text yet: if that was the last piece, it is made again.
		if pieces := strings.Count(plain(t, got), `"content":`); pieces != 41 && pieces != 42 || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("%d pieces, not 1 and 40 tokens: %s", pieces, got)
		}
		if all := other.engine.Requests().Requests; len(all) != 1 || strings.HasSuffix(all[0].Prompt, "<|assistant|>") {
			t.Errorf("the next server has made the whole answer: %+v", all)
		}
	})
}

// TestResume_Refused: the client is told why a stream ends.
func TestResume_Refused(t *testing.T) {
	for _, c := range []struct{ name, more, why, metric string }{
		{"sampled", "", "without temperature 0 or a seed", "refused 1"},
		{"too long", `,"temperature":0,"user":"` + strings.Repeat("x", 5000) + `"`, "kept_body", "refused 1"},
		{"another model", `,"temperature":0`, "the next primary generated a different response", "failed 1, resumed 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t)
				server := newHalfway(t, 12)
				other := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("Content-Type", "text/event-stream")
					_, _ = io.WriteString(w, `data: {"id":"x","choices":[{"index":0,"delta":{"content":"`+strings.Repeat("other words ", 50)+`"}}]}`+"\n\n")
					_ = http.NewResponseController(w).Flush()
				})
				old, next := w.add("n1", server, routed(resume.Same), func(c *Config) { c.Limits.KeptBody = 5000 }), w.add("n2", other)
				w.serve(old, 7)
				got, err := interrupted(t, old, chatPath, completion(chatPath, c.more), func() { w.serve(next, 9) })
				if last := got[strings.LastIndex(got, "data: "):]; err == nil || strings.Contains(got, "other words") || !strings.Contains(last, c.why) {
					t.Errorf("%v after %q", err, last)
				}
				until(t, func() error {
					if text := resumes(t, old); text != c.metric {
						return fmt.Errorf("metrics: %q", text)
					}
					return nil
				})
			})
		})
	}
}

// TestResume_Unanswered: a completion of which the client has nothing yet may be made twice, but not by each server: it may be what
// ends them.
func TestResume_Unanswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for crashes, want := range map[int64]int{1: http.StatusOK, 9: http.StatusBadGateway} {
			var calls, last atomic.Int64
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/health") {
					return
				}
				now := time.Now().UnixNano()
				if before := last.Swap(now); before != 0 && r.URL.Path == chatPath && now-before < int64(clientside.Cooldown/2) {
					t.Error("it is sent at once to the primary that was lost with it: a host that goes down would break it again")
				}
				_, _ = io.Copy(io.Discard, r.Body)
				if calls.Add(1) <= crashes {
					panic(http.ErrAbortHandler)
				}
			})
			w := newWorld(t)
			n1 := w.add("n1", handler, routed(resume.Same))
			w.serve(n1, 7)
			if res, text := ask(t, n1, "POST", chatPath, completion(chatPath, "")); res.StatusCode != want || calls.Load() != 2 {
				t.Errorf("after %d crashes: %d %q, %d calls", crashes, res.StatusCode, text, calls.Load())
			}
			calls.Store(0)
			if res, _ := ask(t, n1, "POST", "/v1/other", ""); res.StatusCode != http.StatusBadGateway || calls.Load() != 1 {
				t.Errorf("what is no completion: %d, %d calls", res.StatusCode, calls.Load())
			}
		}
	})
}

// A text that is too long to be kept is not counted among what is.
func TestResume_LongText(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		n := w.add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "text/event-stream")
			w.WriteHeader(http.StatusOK)
			for range 20 {
				_, _ = fmt.Fprintf(w, "data: {\"id\":\"a\",\"created\":1,\"choices\":[{\"index\":0,\"delta\":{\"content\":%q},\"finish_reason\":null}]}\n\n", strings.Repeat("x", 1<<19))
				_ = http.NewResponseController(w).Flush()
			}
			_, _ = io.WriteString(w, "data: [DONE]\n\n")
		}), routed(resume.Any))
		w.serve(n, 7)
		_, text := ask(t, n, http.MethodPost, chatPath, completion(chatPath, ""))
		if len(text) < 20<<19 {
			t.Errorf("%d bytes have come", len(text))
		}
		until(t, func() error {
			if kept := n.gate.shared.Kept.Load(); kept != 0 {
				return fmt.Errorf("%d bytes are still kept", kept)
			}
			return nil
		})
	})
}
