// SPDX-License-Identifier: Apache-2.0

package gate_test

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/gate/internal/gatetest"
	"github.com/hastate/hastate/gate/resume"
)

func TestTokens_AsksForUsage(t *testing.T) {
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body)
	})
	const asked = `{"stream":true,"stream_options":{"include_usage":true}}`
	gatetest.TwoSteps(t, echo, func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
		for body, changed := range map[string]bool{
			`{"stream":true}`:                                                  true,
			`{"stream":true,"stream_options":null}`:                            true,
			`{"stream":true,"stream_options":{"include_usage": false}}`:        true,
			`{"stream":true,"stream_options":{"continuous_usage_stats":true}}`: false,
			`{"stream":false}`:                                                 false,
		} {
			_, got := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, body)
			if changed && got != asked || !changed && got != body {
				t.Errorf("for %s, the server got %s", body, got)
			}
		}
	}, func(c *gate.Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
}

// The client gets what it would get directly, whether or not the server sends usage unasked.
func TestTokens_HidesOnlyWhatTheGateAskedFor(t *testing.T) {
	const (
		finish  = `data: {"choices":[{"delta":{},"finish_reason":"stop"}]`
		counts  = `data: {"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":3}`
		version = `,"system_fingerprint":"v1"}` + "\n\ndata: [DONE]\n\n"
	)
	for forced, want := range map[bool]string{
		false: gatetest.TextChunk + finish + version,
		true:  gatetest.TextChunk + finish + "}\n\n" + counts + version,
	} {
		var requests atomic.Int32
		gatetest.TwoSteps(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != gatetest.ChatPath {
				return
			}
			requests.Add(1)
			if body, _ := io.ReadAll(r.Body); forced || strings.Contains(string(body), "include_usage") {
				gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+finish+"}\n\n"+counts+version)
			} else {
				gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+finish+version)
			}
		}), func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
			requests.Store(0)
			for range 3 {
				if _, got := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, `{"stream":true}`); got != want {
					t.Errorf("forced %v: got\n%swant\n%s", forced, got, want)
				}
			}
			if n := requests.Load(); n != 4 {
				t.Errorf("three streams made %d requests", n)
			}
		}, func(c *gate.Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
	}
}
