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
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// resumes is what the metrics of a gate say of streams that have lost a primary.
func resumes(n *gatetest.Node) string {
	return n.Counts("hastate_gate_resumes_total")
}

// TestResume: a stream whose primary is lost ends as if nothing had been.
func TestResume(t *testing.T) {
	// lose ends the primary or its lease.
	for _, c := range []struct {
		name string
		// through: the client is connected to the gate of another node.
		through bool
		lose    func(old, next *gatetest.Node, server *gatetest.Halfway)
	}{
		{"the host is lost", true, func(old, next *gatetest.Node, _ *gatetest.Halfway) {
			old.Stop()
			old.Instance.CloseClientConnections()
			old.World.Serve(next, 9)
		}},
		{"the host hangs", true, func(old, next *gatetest.Node, _ *gatetest.Halfway) {
			old.World.See(old.ID, routing.Primary{Node: old.ID, Epoch: 7, Exists: true})
			next.Hold(9, false)
			old.World.SetPrimary(routing.Primary{Node: next.ID, Epoch: 9, Exists: true})
		}},
		{
			"the lease ends, through another gate",
			true,
			func(old, next *gatetest.Node, _ *gatetest.Halfway) { old.World.Serve(next, 9) },
		},
		{
			"the lease ends, beside the gate",
			false,
			func(old, next *gatetest.Node, _ *gatetest.Halfway) { old.World.Serve(next, 9) },
		},
		{
			"the server starts again, through another gate",
			true,
			func(_, _ *gatetest.Node, server *gatetest.Halfway) { close(server.Die) },
		},
		{
			"the server starts again, beside the gate",
			false,
			func(_, _ *gatetest.Node, server *gatetest.Halfway) { close(server.Die) },
		},
	} {
		for _, mode := range []resume.Mode{resume.Same, resume.Any} {
			for _, path := range []string{gatetest.ChatPath, gatetest.TextPath} {
				t.Run(fmt.Sprint(c.name, " ", mode, " ", path), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						w := gatetest.NewWorld(t)
						server, other := gatetest.NewHalfway(t, 12), gatetest.NewHalfway(t, 0)
						old, next := w.Add(
							"n1",
							server,
							gatetest.WithResume(mode),
						), w.Add("n2", other, gatetest.WithResume(mode))
						entry := old
						if c.through {
							entry = w.Add("n3", nil, gatetest.WithResume(mode))
						}
						w.Serve(old, 7)
						more := `,"temperature":0`
						if mode == resume.Same {
							more += `,"stream_options":{"include_usage":true}`
						}
						got, err := gatetest.Interrupted(t, entry, path, gatetest.Completion(path, more), func() {
							c.lose(old, next, server)
						})
						if err != nil {
							t.Fatalf("%v after %q", err, got)
						}
						_, want := gatetest.Ask(t, next, "POST", path, gatetest.Completion(path, more))
						if got, want := gatetest.Normalize(t, got), gatetest.Normalize(t, want); got != want {
							t.Errorf("the client has got\n%s\nnot\n%s", got, want)
						}
						if text := resumes(entry); text != "resumed 1" {
							t.Errorf("metrics: %q", text)
						}
						gatetest.Until(t, func() error {
							if n := entry.Shared.Kept.Load(); n != 0 {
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
		w := gatetest.NewWorld(t)
		server, other := gatetest.NewHalfway(t, 12), gatetest.NewHalfway(t, 0)
		old, next := w.Add("n1", server, gatetest.WithResume(resume.Any)), w.Add("n2", other)
		w.Serve(old, 7)
		got, err := gatetest.Interrupted(t, old, gatetest.ChatPath, gatetest.Completion(gatetest.ChatPath,
			""), func() { w.Serve(next, 9) })
		if err != nil {
			t.Fatal(err)
		}
		// Half a character has no text yet: if that was the last piece, it is made again.
		pieces := strings.Count(gatetest.Normalize(t, got), `"content":`)
		if pieces != 41 && pieces != 42 || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("%d pieces, not 1 and 40 tokens: %s", pieces, got)
		}
		if all := other.Engine.Requests().Requests; len(all) != 1 || strings.HasSuffix(all[0].Prompt, "<|assistant|>") {
			t.Errorf("the next server has made the whole answer: %+v", all)
		}
	})
}

// TestResume_Refused: the client is told why a stream ends.
func TestResume_Refused(t *testing.T) {
	for _, c := range []struct{ name, more, why, metric string }{
		{"sampled", "", "without temperature 0 or a seed", "refused 1"},
		{"too long", `,"temperature":0,"user":"` + strings.Repeat("x", 5000) + `"`, "kept_body", "refused 1"},
		{"another model", `,"temperature":0`, "the next model server generated a different response", "failed 1, resumed 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				server := gatetest.NewHalfway(t, 12)
				other := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					w.Header().Set("Content-Type", "text/event-stream")
					_, _ = io.WriteString(w,
						`data: {"id":"x","choices":[{"index":0,"delta":{"content":"`+
							strings.Repeat("other words ", 50)+`"}}]}`+"\n\n")
					_ = http.NewResponseController(w).Flush()
				})
				old, next := w.Add("n1", server, gatetest.WithResume(resume.Same), func(c *proxy.Config) {
					c.Limits.KeptBody = 5000
				}), w.Add("n2", other)
				w.Serve(old, 7)
				got, err := gatetest.Interrupted(
					t,
					old,
					gatetest.ChatPath,
					gatetest.Completion(gatetest.ChatPath, c.more),
					func() { w.Serve(next, 9) },
				)
				last := got[strings.LastIndex(got, "data: "):]
				if err == nil || strings.Contains(got, "other words") || !strings.Contains(last, c.why) {
					t.Errorf("%v after %q", err, last)
				}
				gatetest.Until(t, func() error {
					if text := resumes(old); text != c.metric {
						return fmt.Errorf("metrics: %q", text)
					}
					return nil
				})
			})
		})
	}
}

// TestResume_Unanswered: a completion of which the client has nothing yet may be made twice, but
// not by each server: it may be what ends them.
func TestResume_Unanswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for crashes, want := range map[int64]int{1: http.StatusOK, 9: http.StatusBadGateway} {
			var calls, last atomic.Int64
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/health") {
					return
				}
				now := time.Now().UnixNano()
				before := last.Swap(now)
				if before != 0 && r.URL.Path == gatetest.ChatPath && now-before < int64(clientside.Cooldown/2) {
					t.Error("it is sent at once to the primary that was lost with it: " +
						"a host that goes down would break it again")
				}
				_, _ = io.Copy(io.Discard, r.Body)
				if calls.Add(1) <= crashes {
					panic(http.ErrAbortHandler)
				}
			})
			w := gatetest.NewWorld(t)
			n1 := w.Add("n1", handler, gatetest.WithResume(resume.Same))
			w.Serve(n1, 7)
			res, text := gatetest.Ask(t, n1, "POST", gatetest.ChatPath, gatetest.Completion(gatetest.ChatPath, ""))
			if res.StatusCode != want || calls.Load() != min(crashes+1, 3) {
				t.Errorf("after %d crashes: %d %q, %d calls", crashes, res.StatusCode, text, calls.Load())
			}
			calls.Store(0)
			if res, _ := gatetest.Ask(t, n1, "POST", "/v1/other", ""); res.StatusCode != http.StatusBadGateway ||
				calls.Load() != 1 {
				t.Errorf("what is no completion: %d, %d calls", res.StatusCode, calls.Load())
			}
		}
	})
}

func TestResume_WhileOtherRequestsFillTheBuffer(t *testing.T) {
	const budget = 8 << 20
	const event = `data: {"id":"a","created":1,"choices":[{"index":0,"delta":{"content":%q},"finish_reason":%s}]}` + "\n\n"
	lost := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/event-stream")
		for range 20 {
			_, _ = fmt.Fprintf(w, event, strings.Repeat("word ", 1000), "null")
		}
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
	})
	for others, want := range map[int64]string{budget: "resumed 1", 2 * budget: "refused 1"} {
		synctest.Test(t, func(t *testing.T) {
			w := gatetest.NewWorld(t)
			old := w.Add("n1", lost, gatetest.WithResume(resume.Any), func(c *proxy.Config) {
				c.Limits.KeptBytes = budget
			})
			next := w.Add("n2", gatetest.NewHalfway(t, 0))
			w.Serve(old, 7)
			old.Shared.Kept.Add(others)
			defer old.Shared.Kept.Add(-others)

			request := gatetest.Completion(gatetest.ChatPath, "")
			_, err := gatetest.Interrupted(t, old, gatetest.ChatPath, request, func() {
				synctest.Wait()
				w.Serve(next, 9)
			})
			if got := resumes(old); got != want {
				t.Errorf("beside %d bytes: %q, want %q; the stream ended with %v", others, got, want, err)
			}
		})
	}
}

// A text that is too long to be kept is not counted among what is.
func TestResume_LongText(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "text/event-stream")
			w.WriteHeader(http.StatusOK)
			for range 20 {
				_, _ = fmt.Fprintf(
					w,
					"data: {\"id\":\"a\",\"created\":1,\"choices\":[{\"index\":0,\"delta\":{\"content\":%q},\"finish_reason\":null}]}\n\n",
					strings.Repeat("x", 1<<19),
				)
				_ = http.NewResponseController(w).Flush()
			}
			_, _ = io.WriteString(w, "data: [DONE]\n\n")
		}), gatetest.WithResume(resume.Any))
		w.Serve(n, 7)
		_, text := gatetest.Ask(t, n, http.MethodPost, gatetest.ChatPath, gatetest.Completion(gatetest.ChatPath, ""))
		if len(text) < 20<<19 {
			t.Errorf("%d bytes have come", len(text))
		}
		gatetest.Until(t, func() error {
			if kept := n.Shared.Kept.Load(); kept != 0 {
				return fmt.Errorf("%d bytes are still kept", kept)
			}
			return nil
		})
	})
}

// A crashed primary reports no model while it still has the lease.
func TestResume_ModelUnknownForAMoment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var crashed atomic.Bool
		w, server := gatetest.NewWorld(t), gatetest.NewHalfway(t, 12)
		next := w.Add("n2", gatetest.NewHalfway(t, 0))
		w.Serve(w.Add("n1", server), 7)
		entry := w.Add("n3", nil, gatetest.InferenceGroup, func(c *proxy.Config) {
			c.Model = func(_, node string) string {
				if node == "n1" && crashed.Load() {
					w.Serve(next, 9)
					return ":"
				}
				return "m:1"
			}
		})
		got, err := gatetest.Interrupted(
			t,
			entry,
			gatetest.ChatPath,
			gatetest.Completion(gatetest.ChatPath, ""),
			func() {
				crashed.Store(true)
				close(server.Die)
			},
		)
		if err != nil || !strings.HasSuffix(got, "data: [DONE]\n\n") {
			t.Errorf("%v after %s", err, got)
		}
	})
}

func TestResume_ErrorHasTheServersReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		next := w.Add("n2", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, `{"error":{"message":"the prompt is too long"}}`, http.StatusBadRequest)
		}), gatetest.InferenceGroup)
		w.Serve(w.Add("n1", gatetest.NewHalfway(t, 12)), 7)
		got, _ := gatetest.Interrupted(
			t,
			next,
			gatetest.TextPath,
			gatetest.Completion(gatetest.TextPath, `,"temperature":0`),
			func() { w.Serve(next, 9) },
		)
		if !strings.Contains(got, "status 400: the prompt is too long") {
			t.Error(got)
		}
	})
}

// A request that ends each server after one more token does not get them all.
func TestResume_Poison(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Path != gatetest.ChatPath {
				return
			}
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = fmt.Fprintf(
				w,
				"data: {\"id\":\"a\",\"created\":1,\"choices\":[{\"index\":0,\"delta\":{\"content\":\" t%d\"},\"finish_reason\":null}]}\n\n",
				asked.Add(1),
			)
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}), gatetest.WithResume(resume.Any))
		w.Serve(n, 7)
		// It breaks off.
		_, text, _ := gatetest.TryAsk(t, n, http.MethodPost, gatetest.ChatPath,
			`{"messages":[{"role":"user","content":"hi"}],"stream":true}`)
		if asked.Load() != 3 || !strings.Contains(text, "too many model servers failed while serving this request") ||
			!strings.Contains(text, `data: {"error":{"should_retry":false,"code":"primary_unavailable",`) {
			t.Errorf("%d servers were lost with one request: %s", asked.Load(), text)
		}
	})
}

func TestResume_OtherModelVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		next := w.Add("n2", gatetest.NewHalfway(t, 0), gatetest.InferenceGroup, func(c *proxy.Config) {
			c.Model = func(_, node string) string { return node }
		})
		old := w.Add("n1", gatetest.NewHalfway(t, 12))
		w.SetStandbys("n2")
		w.Serve(old, 7)
		got, err := gatetest.Interrupted(
			t,
			next,
			gatetest.TextPath,
			gatetest.Completion(gatetest.TextPath, ""),
			func() {
				if old.Server().AskToMove(t.Context(), "n2", protocol.DrainCount) != 0 {
					t.Error("a drain would move the stream")
				}
				w.Serve(next, 9)
			},
		)
		if err == nil || !strings.Contains(got, "another model version") {
			t.Errorf("%v after %s", err, got)
		}
	})
}

func TestResume_ReturnsToItsModelVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pooled := func(c *proxy.Config) {
			c.Balance = proxy.BalanceSpill
			c.Members = func(string) []string { return []string{"n1", "n2"} }
			c.Model = func(_, node string) string { return "m:" + node }
			for i := range c.Instances {
				c.Instances[i].Status = func() serverside.InstanceStatus { return serverside.InstanceStatus{Model: "m:" + c.Node} }
			}
		}
		w := gatetest.NewWorld(t)
		server := gatetest.NewHalfway(t, 12)
		first := w.Add("n1", server, gatetest.InferenceGroup, pooled)
		w.Add("n2", gatetest.NewHalfway(t, 0), gatetest.InferenceGroup, pooled)
		entry := w.Add("n3", nil, gatetest.InferenceGroup, pooled)
		w.Serve(first, 7)
		gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 2))

		body := gatetest.Completion(gatetest.TextPath, "")
		got, err := gatetest.Interrupted(t, entry, gatetest.TextPath, body, func() { close(server.Die) })
		if err != nil || !strings.Contains(got, "[DONE]") {
			t.Errorf("%v after %s", err, got)
		}
	})
}

func TestResume_CompletesUsage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		finish := strings.TrimSuffix(gatetest.LastChunks, "data: [DONE]\n\n")
		for status, want := range map[int]string{
			http.StatusOK:         `{"completion_tokens":2,"prompt_tokens":31,"total_tokens":33}`,
			http.StatusBadRequest: `{"completion_tokens":2,"prompt_tokens":0,"total_tokens":2}`,
		} {
			w, mux := gatetest.NewWorld(t), http.NewServeMux()
			mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
				if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), `"max_tokens":1,`) {
					gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+gatetest.TextChunk+finish)
					panic(http.ErrAbortHandler)
				}
				if status != http.StatusOK {
					w.WriteHeader(status)
					return
				}
				gatetest.Respond(w, r, "text/event-stream",
					gatetest.TextChunk+finish+`data: {"choices":[],"usage":{"prompt_tokens":31}}`+
						"\n\ndata: [DONE]\n\n")
			})
			w.Serve(w.Add("n1", mux), 7)
			_, got := gatetest.Ask(t, w.Add("n2", nil, gatetest.InferenceGroup), "POST", gatetest.ChatPath,
				gatetest.Completion(gatetest.ChatPath, `,"stream_options":{"include_usage":true}`))
			if strings.Count(got, " word") != 2 ||
				!strings.HasSuffix(got, `"choices":[],"usage":`+want+"}\n\ndata: [DONE]\n\n") {
				t.Errorf("the count got status %d: %s", status, got)
			}
		}
	})
}
