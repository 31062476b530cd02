// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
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
	}, func(c *proxy.Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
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
			gatetest.Ask(t, entry, "POST", gatetest.ChatPath, `{"stream":true}`) // it starts the probe
			synctest.Wait()
			for range 2 {
				if _, got := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, `{"stream":true}`); got != want {
					t.Errorf("forced %v: got\n%swant\n%s", forced, got, want)
				}
			}
			if n := requests.Load(); n != 4 {
				t.Errorf("three streams made %d requests", n)
			}
		}, func(c *proxy.Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
	}
}

func TestTokens_FirstStreamDoesNotWaitForTheProbe(t *testing.T) {
	const (
		counts = `,"usage":{"prompt_tokens":7,"completion_tokens":1}`
		finish = `data: {"choices":[{"delta":{"content":"a"},"finish_reason":"stop"}]`
		ending = "}\n\n" + `data: {"choices":[]` + counts + "}\n\ndata: [DONE]\n\n"
	)
	for forced, events := range map[bool]string{false: finish + ending, true: finish + counts + ending} {
		gatetest.TwoSteps(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			if isProbe := strings.Contains(string(body), `"max_tokens":1`); isProbe {
				<-r.Context().Done()
				return
			}
			gatetest.Respond(w, r, "text/event-stream", events)
		}), func(t *testing.T, _, entry *gatetest.Node) { //nolint:thelper // the body of the test
			began := time.Now()
			_, got := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, `{"stream":true}`)
			if took := time.Since(began); took > time.Second/10 || strings.Contains(got, `"choices":[]`) != forced {
				t.Errorf("forced %v: after %v, got\n%s", forced, took, got)
			}
		}, gatetest.OfKind("vllm"), gatetest.WithResume(resume.Auto))
	}
}

func TestTokens_OneProbeFindsForcedUsage(t *testing.T) {
	const events = `data: {"choices":[{"text":"a","finish_reason":"stop"}]}` + "\n\n" +
		`data: {"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":1}}` + "\n\ndata: [DONE]\n\n"
	var probes atomic.Int32
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), `"prompt":"Hello"`) {
			wait.Elapse(time.Duration(probes.Add(1)) * time.Second)
		}
		gatetest.Respond(w, r, "text/event-stream", events)
	}
	eachEntry(t, server, func(f *fleet) {
		probes.Store(0)
		const request = `{"model":"chat","stream":true,"prompt":"x"}`
		gatetest.Ask(f.t, f.entry, "POST", gatetest.TextPath, request, "Api-Key", "all")
		wait.Elapse(5 * time.Second)

		_, got := gatetest.Ask(f.t, f.entry, "POST", gatetest.TextPath, request, "Api-Key", "all")
		if got != events || probes.Load() != 1 {
			f.t.Errorf("after %d probes, got\n%s", probes.Load(), got)
		}
	}, gatetest.OfKind("sglang"))
}
