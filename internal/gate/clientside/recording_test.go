// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/recording"
)

// TestRecordings replays what real vLLM and SGLang sent in each fault. The next server repeats the
// undisturbed responses, and can continue only completions. With `always` every response must be
// whole. By default, a stream may instead end in an error.
func TestRecordings(t *testing.T) {
	for _, kind := range []string{"vllm", "sglang"} {
		scenes := recording.Load(t, kind).Scenes
		for fault, scene := range scenes {
			for _, mode := range []resume.Mode{"", resume.Always} {
				t.Run(fmt.Sprint(kind, "/", fault, "/", mode), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						undisturbed := scenes[recording.Undisturbed]
						responses, retries := replayScene(t, kind, mode, scene, undisturbed)
						if fault == recording.Undisturbed && retries > 0 {
							t.Errorf("%d complete responses were generated again", retries)
						}
						for name, response := range responses {
							got, want := readOutcome(response), readOutcome(undisturbed.Requests[name])
							mayFail := mode != resume.Always &&
								fault != recording.Undisturbed &&
								response.ContentType == "text/event-stream"
							if want.failed || want.answer == "" {
								t.Errorf("%s: the undisturbed recording is %+v", name, want)
							} else if !got.matches(want) &&
								(!mayFail || !got.failed || !strings.HasPrefix(want.answer, got.answer)) {
								t.Errorf("%s: got %+v, want %+v; the response ends in:\n%s",
									name, got, want, response.Body[max(0, len(response.Body)-500):])
							}
						}
					})
				})
			}
		}
	}
}

// replayScene sends all requests of a scene at once, and returns what their clients got and how
// many reached the next server. That becomes primary only when the gate has judged each response.
func replayScene(
	t *testing.T,
	kind string,
	mode resume.Mode,
	scene, undisturbed recording.Scene,
) (map[string]recording.Exchange, int64) {
	t.Helper()
	var arrived, retries, ended, lastReading atomic.Int64
	var lost *gatetest.Node
	total, fault := int64(len(scene.Requests)), make(chan struct{})
	w := gatetest.NewWorld(t)
	lost = w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		status := scene.Before
		if arrived.Load() >= total {
			status = scene.After
		}
		if e, ok := status[r.URL.Path]; ok {
			if r.URL.Path == "/metrics" {
				lastReading.Store(time.Now().UnixNano())
			}
			replayExchange(w, e)
		} else if e := scene.Requests[r.Header.Get("X-Test-Case")]; e.Path == r.URL.Path {
			_, _ = io.Copy(io.Discard, r.Body)
			if recent := time.Now().Add(-time.Second).UnixNano(); kind == "sglang" && e.Path == "/v1/messages" {
				// Its output took time, in which the gate renews an old reading of the counters.
				_ = retry.Poll(r.Context(), time.Millisecond, func() bool { return lastReading.Load() > recent })
			}
			if arrived.Add(1) == total {
				lost.Hold(0, false) // it has no recording for a retry
				close(fault)
			}
			select {
			case <-fault:
				replayExchange(w, e)
			case <-r.Context().Done():
			}
		} else {
			http.NotFound(w, r)
		}
	}), func(c *proxy.Config) { c.Instances[0].Kind = kind })
	w.Serve(lost, 7)
	next := w.Add("n2", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		e := undisturbed.Requests[r.Header.Get("X-Test-Case")]
		if e.Path != r.URL.Path {
			http.NotFound(w, r)
			return
		}
		retries.Add(1)
		body, _ := io.ReadAll(r.Body) // an error shows in the response
		_, written, _ := strings.Cut(gjson.GetBytes(body, "prompt").Str, "Write.")
		for word := range strings.FieldsSeq(written) {
			e.Body = regexp.MustCompile(`(?i) ?`+word+`\b`).ReplaceAllString(e.Body, "")
		}
		replayExchange(w, e)
	}))
	entry := w.Add("n3", nil, gatetest.InferenceGroup, gatetest.WithResume(mode))

	var clients sync.WaitGroup
	defer clients.Wait()
	var mu sync.Mutex
	responses := map[string]recording.Exchange{}
	for name, e := range scene.Requests {
		clients.Go(func() {
			defer ended.Add(1)
			res, body, err := gatetest.TryAsk(
				t, entry, http.MethodPost, e.Path, e.Request, "X-Test-Case", name, "Content-Type", "application/json",
			)
			got := recording.Exchange{Body: body, Broken: err != nil}
			if res != nil {
				got.Status = res.StatusCode
				got.ContentType, _, _ = strings.Cut(res.Header.Get("Content-Type"), ";")
			}
			mu.Lock()
			defer mu.Unlock()
			responses[name] = got
		})
	}
	gatetest.Until(
		t,
		gatetest.Equals(
			"requests that have ended or wait for a server",
			func() int64 { return ended.Load() + entry.Held() },
			total,
		),
	)
	w.Serve(next, 9)
	clients.Wait()
	return responses, retries.Load()
}

func replayExchange(w http.ResponseWriter, e recording.Exchange) {
	if e.Status != 0 {
		w.Header().Set("Content-Type", e.ContentType)
		if !e.Broken && !strings.HasPrefix(e.ContentType, "text/event-stream") {
			w.Header().Set("Content-Length", fmt.Sprint(len(e.Body)))
		}
		w.WriteHeader(e.Status)
		_, _ = io.WriteString(w, e.Body)
		_ = http.NewResponseController(w).Flush()
	}
	if e.Broken {
		panic(http.ErrAbortHandler)
	}
}

// recordedOutcome is what a client makes of a response: the numbered words of the script, and how
// it ends.
type recordedOutcome struct {
	reasoning, answer, ending string
	failed                    bool
}

var (
	reasoningWord = regexp.MustCompile(`thought\d+`)
	answerWord    = regexp.MustCompile(`(text|intro|arg|json)\d+`)
	endingField   = regexp.MustCompile(
		`"(finish_reason|stop_reason)":"\w+"|"type":"response\.(completed|incomplete)"|\[DONE\]`,
	)
	deltaFields = []string{
		"choices.0.text",
		"choices.0.delta.reasoning",
		"choices.0.delta.reasoning_content",
		"choices.0.delta.content",
		"choices.0.delta.tool_calls.0.function.arguments",
		"delta",
		"delta.thinking",
		"delta.text",
		"delta.partial_json",
	}
)

// readOutcome shares no code with the gate's decoders.
func readOutcome(e recording.Exchange) recordedOutcome {
	output, failed := e.Body, e.Status != http.StatusOK || e.Broken
	if strings.HasPrefix(e.ContentType, "text/event-stream") {
		output = ""
		for line := range strings.Lines(e.Body) {
			if data, ok := strings.CutPrefix(line, "data: "); ok {
				event := gjson.Parse(data)
				failed = failed ||
					event.Get("error").IsObject() ||
					slices.Contains([]string{"error", "response.failed"}, event.Get("type").Str)
				for _, field := range deltaFields {
					output += event.Get(field).Str
				}
			}
		}
	}
	all := func(pattern *regexp.Regexp, text string) string {
		return strings.Join(pattern.FindAllString(text, -1), " ")
	}
	output = strings.ToLower(output)
	return recordedOutcome{all(reasoningWord, output), all(answerWord, output), all(endingField, e.Body), failed}
}

// matches allows for reasoning that starts over, as it does on a server that cannot continue it.
func (o recordedOutcome) matches(want recordedOutcome) bool {
	repeated, whole := strings.CutSuffix(o.reasoning, want.reasoning)
	return !o.failed &&
		o.answer == want.answer &&
		o.ending == want.ending &&
		whole &&
		strings.HasPrefix(want.reasoning, strings.TrimSpace(repeated))
}
