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
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestWarnings_DoNotAdviseWhatIsSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for mode, want := range map[resume.Mode]int{resume.Auto: 1, resume.Always: 0} {
			mux, w := http.NewServeMux(), gatetest.NewWorld(t)
			mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
				gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+gatetest.LastChunks)
			})
			w.Serve(w.Add("n1", mux), 7)
			entry := w.Add("n2", nil, gatetest.InferenceGroup, gatetest.WithResume(mode))
			_, _, err := gatetest.TryAsk(t, entry, "POST", gatetest.ChatPath, `{"messages":[],"stream":true}`)
			if err != nil {
				t.Fatal(err)
			}
			gatetest.Until(t, gatetest.Equals("requests", entry.Requests, 0))
			entry.ClientSide.AwaitPrefillProbes()
			if got := entry.Gate.Warnings(); len(got) != want {
				t.Errorf("%s: warnings %q, want %d", mode, got, want)
			}
		}
	})
}

func likeFleet(c *proxy.Config) {
	c.Resume = resume.Always
	c.StreamText = true
}

// The server takes seconds to show that it cannot continue. The first request comes before that
// result, and the second after it.
func TestStreamText_WaitsForNoProbe(t *testing.T) {
	const generation = 2 * time.Second
	for name, c := range map[string]struct {
		fields string
		event  string
		want   time.Duration
	}{
		"text":      {"", gatetest.TextChunk, 0},
		"JSON":      {`,"response_format":{"type":"json_object"}`, gatetest.TextChunk, generation},
		"tool call": {"", gatetest.ToolChunk, generation},
	} {
		synctest.Test(t, func(t *testing.T) {
			world := gatetest.NewWorld(t)
			entry := world.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != gatetest.ChatPath {
					wait.Elapse(time.Second)
					http.NotFound(w, r)
					return
				}
				w.Header().Set("Content-Type", "text/event-stream")
				fmt.Fprint(w, c.event)
				w.(http.Flusher).Flush()
				wait.Elapse(generation)
				fmt.Fprint(w, gatetest.LastChunks)
			}), gatetest.InferenceGroup, likeFleet)
			world.Serve(entry, 7)

			for i := range 2 {
				began := time.Now()
				body := strings.NewReader(`{"messages":[],"stream":true` + c.fields + `}`)
				res, err := gatetest.Browser(t).
					Post("http://"+entry.Address+gatetest.ChatPath, "application/json", body)
				if err != nil {
					t.Fatal(err)
				}
				_, err = io.ReadFull(res.Body, make([]byte, len(c.event)))
				if took := time.Since(began).Truncate(time.Second); err != nil || took != c.want {
					t.Errorf("%s, request %d: output after %v, want %v; error %v", name, i, took, c.want, err)
				}
				_, _ = io.Copy(io.Discard, res.Body)
				_ = res.Body.Close()
				entry.ClientSide.AwaitPrefillProbes()
			}
		})
	}
}

func TestProbes_DoNotFollowEveryField(t *testing.T) {
	for field, want := range map[string]int64{
		`"chat_template_kwargs":{"user":"u%d"}`: 1,
		`"keep_alive":%d`:                       1,
		`"switch_%d":true`:                      8,
		`"model":"m%d"`:                         8,
	} {
		synctest.Test(t, func(t *testing.T) {
			var probes atomic.Int64
			mux := http.NewServeMux()
			mux.HandleFunc("/apply-template", func(http.ResponseWriter, *http.Request) { probes.Add(1) })
			mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
				gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+gatetest.LastChunks)
			})
			world := gatetest.NewWorld(t)
			entry := world.Add("n1", mux, gatetest.InferenceGroup, likeFleet)
			world.Serve(entry, 7)
			for i := range 20 {
				gatetest.Ask(
					t,
					entry,
					"POST",
					gatetest.ChatPath,
					`{"messages":[],"stream":true,`+fmt.Sprintf(field, i)+`}`,
				)
			}
			entry.ClientSide.AwaitPrefillProbes()
			if got := probes.Load(); got != want {
				t.Errorf("%s: 20 requests caused %d probes, want %d", field, got, want)
			}
		})
	}
}
