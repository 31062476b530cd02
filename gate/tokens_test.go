// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/usage"
	"github.com/hastate/hastate/gate/resume"
)

func TestTokens_AsksForUsage(t *testing.T) {
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body)
	})
	const asked = `{"stream":true,"stream_options":{"include_usage":true}}`
	twoSteps(t, echo, func(t *testing.T, _, entry *node) { //nolint:thelper // the body of the test
		for body, changed := range map[string]bool{
			`{"stream":true}`:                                                  true,
			`{"stream":true,"stream_options":null}`:                            true,
			`{"stream":true,"stream_options":{"include_usage": false}}`:        true,
			`{"stream":true,"stream_options":{"continuous_usage_stats":true}}`: false,
			`{"stream":false}`:                                                 false,
		} {
			if _, got := ask(t, entry, "POST", chatPath, body); changed && got != asked || !changed && got != body {
				t.Errorf("for %s, the server got %s", body, got)
			}
		}
	}, func(c *Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
}

// The client gets what it would get directly, whether or not the server sends usage unasked.
func TestTokens_HidesOnlyWhatTheGateAskedFor(t *testing.T) {
	const (
		finish  = `data: {"choices":[{"delta":{},"finish_reason":"stop"}]`
		counts  = `data: {"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":3}`
		version = `,"system_fingerprint":"v1"}` + "\n\ndata: [DONE]\n\n"
	)
	for forced, want := range map[bool]string{false: textChunk + finish + version, true: textChunk + finish + "}\n\n" + counts + version} {
		var requests atomic.Int32
		twoSteps(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != chatPath {
				return
			}
			requests.Add(1)
			if body, _ := io.ReadAll(r.Body); forced || strings.Contains(string(body), "include_usage") {
				respond(w, r, "text/event-stream", textChunk+finish+"}\n\n"+counts+version)
			} else {
				respond(w, r, "text/event-stream", textChunk+finish+version)
			}
		}), func(t *testing.T, _, entry *node) { //nolint:thelper // the body of the test
			requests.Store(0)
			for range 3 {
				if _, got := ask(t, entry, "POST", chatPath, `{"stream":true}`); got != want {
					t.Errorf("forced %v: got\n%swant\n%s", forced, got, want)
				}
			}
			if n := requests.Load(); n != 4 {
				t.Errorf("three streams made %d requests", n)
			}
		}, func(c *Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
	}
}

func TestTokens_BoundsTheModelLabels(t *testing.T) {
	m, x := newTokenMetrics(), &request{Exchange: new(exchange.Exchange)}
	x.KeyName, x.tokens = "team", usage.Counts{Input: 1}
	for i := range 3 * maxModelLabels {
		x.Info.ModelName = fmt.Sprint("\xff", i)
		m.count(x)
	}
	if !m.DeleteLabelValues("", "other", "team", "input") || len(m.models) != maxModelLabels || m.label("\xff0") != "?0" || m.label(strings.Repeat("x", 1e4)) != "other" {
		t.Errorf("the labels are %v", m.models)
	}
}
