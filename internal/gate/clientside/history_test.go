// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// storyLog collects the log lines of all gates.
type storyLog struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *storyLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *storyLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

func TestStory_OneIDIsInEachAttemptAndInTheLog(t *testing.T) {
	for name, c := range map[string]struct {
		failures int
		want     []string
	}{
		"undisturbed": {0, nil},
		"moved":       {1, []string{`msg="request moved"`, `attempts="n1: `, "then waited", "answered_by=n"}},
		"failed":      {3, []string{`msg="request failed"`, `attempts="n1: `, "; n2: ", "; n3: "}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log, ids := &storyLog{}, make(chan string, 8)
				nodes := gatetest.NewPool(
					t,
					proxy.BalanceSpill,
					func(_ string, w http.ResponseWriter, r *http.Request) {
						if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "secret") {
							return
						}
						w.Header().Set("Content-Type", "text/event-stream")
						_ = http.NewResponseController(w).Flush()
						ids <- r.Header.Get(protocol.HeaderRequestID)
						if len(ids) <= c.failures {
							fmt.Fprint(w,
								`data: {"error":{"message":"EngineCore encountered an issue: `+
									`secret","type":"InternalServerError","code":500}}`+
									"\n\n")
						} else {
							fmt.Fprint(w, gatetest.TextChunk+gatetest.LastChunks)
						}
					},
					func(c *proxy.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) },
				)
				res, text, _ := gatetest.TryAsk(t, nodes[2], "POST", gatetest.ChatPath,
					`{"stream":true,"messages":[{"role":"user","content":"secret"}]}`)
				gatetest.Until(t, gatetest.Equals("requests", nodes[2].Requests, 0))
				id, got := res.Header.Get(protocol.HeaderPublicID), log.String()
				for len(ids) > 0 {
					if seen := <-ids; seen != id {
						t.Errorf("a server saw the ID %q, and the client %q", seen, id)
					}
				}
				if strings.Contains(got, "secret") || strings.Count(got, "request_id="+id) != min(1, len(c.want)) {
					t.Errorf("the client got %s\nlog: %s", text, got)
				}
				for _, want := range c.want {
					if !strings.Contains(got, want) {
						t.Errorf("the log lacks %s: %s", want, got)
					}
				}
			})
		})
	}
}

func TestStory_NamesTheServerThatCutAResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &storyLog{}
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, func(_ string, w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", "audio/mpeg")
			fmt.Fprint(w, "sound")
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}, func(c *proxy.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		_, _, _ = gatetest.TryAsk(t, nodes[2], "POST", "/speak", "{}")
		gatetest.Until(t, gatetest.Equals("requests", nodes[2].Requests, 0))
		if got := log.String(); !strings.Contains(got, `attempts="n1: `+"the connection was lost during the stream") {
			t.Errorf("log: %s", got)
		}
	})
}

func TestStory_AClientThatLeavesHasNotMoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &storyLog{}
		ctx, leave := context.WithCancel(t.Context())
		defer leave()
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, func(_ string, _ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if r.URL.Path == "/v1/embeddings" {
				leave()
				<-r.Context().Done()
			}
		}, func(c *proxy.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
		client := gatetest.NewSenders(t)
		client.Send(ctx, nodes[2], "k1", "{}")
		client.Wait()
		gatetest.Until(t, gatetest.Equals("requests", nodes[2].Requests, 0))
		if got := log.String(); strings.Count(got, "request_id=") != 1 || !strings.Contains(got, "request abandoned") {
			t.Errorf("log: %s", got)
		}
	})
}

func TestStory_LeavesOutAServersMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &storyLog{}
		nodes := gatetest.NewPool(t, proxy.BalanceSpill, func(id string, w http.ResponseWriter, r *http.Request) {
			if body, _ := io.ReadAll(r.Body); !strings.Contains(string(body), "secret") {
				return
			}
			if id != "n1" {
				http.Error(w, `{"error":{"message":"cannot parse 'secret'"}}`, http.StatusUnprocessableEntity)
				return
			}
			w.Header().Set("Content-Type", "text/event-stream")
			fmt.Fprint(w,
				`data: {"id":"a","created":1,"choices":[{"index":0,"delta":{"content":"Hello"},"finish_reason":null}]}`+
					"\n\n")
			_ = http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}, func(c *proxy.Config) { c.Logger, c.Resume = slog.New(slog.NewTextHandler(log, nil)), resume.Same })
		_, _, _ = gatetest.TryAsk(t, nodes[2], "POST", gatetest.ChatPath,
			`{"stream":true,"temperature":0,"messages":[{"role":"user","content":"secret"}]}`)
		gatetest.Until(t, gatetest.Equals("requests", nodes[2].Requests, 0))
		got := log.String()
		if strings.Contains(got, "secret") ||
			!strings.Contains(got, ": the next model server responded with status 422 (") {
			t.Errorf("log: %s", got)
		}
	})
}
