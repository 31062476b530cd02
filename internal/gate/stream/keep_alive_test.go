// SPDX-License-Identifier: Apache-2.0

package stream_test

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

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
