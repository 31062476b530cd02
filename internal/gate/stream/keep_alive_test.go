// SPDX-License-Identifier: Apache-2.0

package stream_test

import (
	"bufio"
	"context"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// A client gets events with data while a tool call is buffered, and while its stream waits for a
// server.
func TestKeepAlive_EventsWithData(t *testing.T) {
	for mode, sent := range map[resume.Mode]string{
		resume.Always: gatetest.RoleChunk + gatetest.ToolChunk,
		resume.Auto:   gatetest.TextChunk,
	} {
		t.Run(string(mode), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				next := w.Add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					gatetest.Respond(w, r, "text/event-stream", sent+gatetest.LastChunks)
				}), gatetest.WithResume(mode))
				old := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if r.URL.Path == gatetest.ChatPath {
						gatetest.Respond(w, r, "text/event-stream", sent)
						<-r.Context().Done()
					}
				}))
				w.Serve(old, 7)
				res, err := gatetest.Browser(t).Post("http://"+next.Address+gatetest.ChatPath, "application/json",
					strings.NewReader(`{"messages":[],"temperature":0}`))
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()
				events := bufio.NewReader(res.Body)
				delta := `"delta":{}`
				if mode == resume.Auto {
					delta = `"delta":{"content":""}` // or SDKs take the text for finished
					_, _ = events.Discard(len(sent))
					old.Hold(0, true)
				}
				got, err := events.ReadString('\n')
				if !strings.HasPrefix(got, "data: ") || !strings.Contains(got, delta+`,"finish_reason":null`) {
					t.Errorf("%v after %q", err, got)
				}
				w.Serve(next, 9)
				if rest, err := io.ReadAll(events); err != nil || !strings.HasSuffix(string(rest), "data: [DONE]\n\n") {
					t.Errorf("%v after %s", err, rest)
				}
			})
		})
	}
}

// One keep-alive stands for the events that the gate holds back. After that, the server is the silent one.
func TestKeepAlive_NoneForASilentServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == gatetest.ChatPath {
				gatetest.Respond(w, r, "text/event-stream", gatetest.RoleChunk+gatetest.ToolChunk)
				<-r.Context().Done()
			}
		}), gatetest.WithResume(resume.Always))
		w.Serve(n, 7)

		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+n.Address+gatetest.ChatPath,
			strings.NewReader(`{"messages":[],"temperature":0}`))
		res, err := gatetest.Browser(t).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		got, _ := io.ReadAll(res.Body)
		if count := strings.Count(string(got), "data: "); count != 1 {
			t.Errorf("the client got %d keep-alives: %s", count, got)
		}
	})
}

// They end after 30 s, because that server may hang too.
func TestKeepAlive_WhileTheNextServerReadsThePrompt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		sends := func(events string) http.HandlerFunc {
			return func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == gatetest.ChatPath {
					gatetest.Respond(w, r, "text/event-stream", events)
					<-r.Context().Done()
				}
			}
		}
		old := w.Add("n1", sends(gatetest.TextChunk))
		next := w.Add("n2", sends(""), gatetest.WithResume(resume.Auto))
		w.Serve(old, 7)

		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+next.Address+gatetest.ChatPath,
			strings.NewReader(`{"messages":[],"temperature":0}`))
		client := gatetest.Browser(t)
		client.Timeout = 0
		res, err := client.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if _, err := io.ReadFull(res.Body, make([]byte, len(gatetest.TextChunk))); err != nil {
			t.Fatal(err)
		}
		w.Serve(next, 9)
		got, _ := io.ReadAll(res.Body)
		if count := strings.Count(string(got), "data: "); count < 9 || count > 11 {
			t.Errorf("the client got %d keep-alives in two minutes: %s", count, got)
		}
	})
}
