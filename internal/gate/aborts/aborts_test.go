// SPDX-License-Identifier: Apache-2.0

package aborts

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/testutil/recording"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const (
	completed = `{"object":"response","status":"completed","output":[%s],"usage":{"output_tokens":9}}`
	endTurn   = `{"type":"message","role":"assistant","stop_reason":"end_turn","usage":{"output_tokens":9}}`
)

// server has the counters of both kinds.
type server struct {
	mu                          sync.Mutex
	aborted, finished, canaries int
	calls, callBytes, cut       int
	scrapes                     int
	noCounters, paused          bool
	delay                       time.Duration
	err                         error
}

func (s *server) get(ctx context.Context, path string) (int, []byte, error) {
	if path == "/metrics" {
		_ = retry.Sleep(ctx, s.delay)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case path != "/metrics" && s.paused:
		return http.StatusServiceUnavailable, nil, s.err
	case path != "/metrics":
		return http.StatusOK, nil, s.err
	}
	s.scrapes++
	if s.noCounters {
		return http.StatusNotFound, nil, s.err
	}
	return http.StatusOK, fmt.Appendf(nil, `# TYPE vllm:request_success_total counter
vllm:request_success_total{engine="0",finished_reason="abort",model_name="a b"} %[1]d.0
vllm:request_success_total{engine="0",finished_reason="stop",model_name="a b"} %[2]d.0
vllm:request_generation_tokens_sum{engine="0",model_name="a b"} %[3]d.0
sglang:fwd_occupancy{model_name="m"} NaN
sglang:num_aborted_requests_total{model_name="m"} %[1]d.0
sglang:request_time_per_output_token_seconds_count{is_streaming="true"} %[4]d.0
sglang:num_requests_total{is_streaming="true"} %[5]d.0
sglang:num_requests_total{is_streaming="false"} %[6]d.0
sglang:http_responses_total{endpoint="/abort_request",method="POST",status_code="200"} %[7]d.0
http_requests_total{handler="/abort_requests",method="POST",status="2xx"} %[7]d.0
http_request_size_bytes_sum{handler="/abort_requests"} %[8]d.0
`, s.aborted, s.finished+s.canaries, 9*s.finished+s.canaries, s.finished, s.finished+s.cut, s.canaries, s.calls,
		s.callBytes), s.err
}

type transport func() *http.Response

func (f transport) RoundTrip(*http.Request) (*http.Response, error) { return f(), nil }

// send returns the response to a request during which the server does something.
func send(t *testing.T, d *Detector, s *server, path, body string, during func()) io.ReadCloser {
	t.Helper()
	req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, path, http.NoBody)
	res, err := d.RoundTrip(transport(func() *http.Response { //nolint:bodyclose // the caller does
		synctest.Wait() // for a baseline
		during()
		wait.Elapse(time.Millisecond)
		res := &http.Response{
			StatusCode:    http.StatusOK,
			Header:        http.Header{"Content-Type": {"application/json"}},
			ContentLength: int64(len(body)),
		}
		res.Body = io.NopCloser(iotest.OneByteReader(strings.NewReader(body)))
		if strings.HasPrefix(body, "data:") {
			res.Header["Content-Type"], res.ContentLength = []string{"text/event-stream"}, -1
		}
		return res
	}), req, s.get)
	if err != nil {
		t.Fatal(err)
	}
	if check := CheckOf(res); check != nil {
		return &checked{ReadCloser: res.Body, check: check}
	}
	return res.Body
}

// checked applies a Check, as the gate does.
type checked struct {
	io.ReadCloser
	check Check
	out   io.Reader
}

func (c *checked) Read(p []byte) (int, error) {
	if c.out == nil {
		var out []byte
		stream, _ := io.ReadAll(c.ReadCloser)
		err := (&dialect.EventSplitter{End: dialect.EventEnd}).Split(stream, func(event []byte) error {
			event, err := c.check(event)
			out = append(out, event...)
			return err
		})
		c.out = io.MultiReader(bytes.NewReader(out), iotest.ErrReader(cmp.Or(err, io.EOF)))
	}
	return c.out.Read(p)
}

// wasAborted requires a response to be either unchanged or an explicit abort.
func wasAborted(t *testing.T, d *Detector, s *server, body string, during func()) bool {
	t.Helper()
	r := send(t, d, s, d.server.Path, body, during)
	defer r.Close()
	got, err := io.ReadAll(r)
	if err == nil && string(got) == body {
		return false
	}
	_, last, _ := strings.Cut(string(got), "event: error\ndata: ")
	if err != nil ||
		!dialect.Aborted(got) && !dialect.Lookup(http.MethodPost, d.server.Path).Dialect.Decode(last).Fault {
		t.Fatalf("%v after %s", err, got)
	}
	return true
}

func events(data ...string) string { return "data: " + strings.Join(data, "\n\ndata: ") + "\n\n" }

const messageDelta = `{"type":"message_delta","delta":{"stop_reason":"end_turn"},"usage":{"output_tokens":9}}`

func TestEvidence(t *testing.T) {
	endings := map[string][]string{
		"vllm": {
			fmt.Sprintf(completed, ""),
			events(`{"type":"response.completed","response":` + fmt.Sprintf(completed, "") + "}"),
		},
		"sglang": {endTurn, events(messageDelta, `{"type":"message_stop"}`)},
	}
	for name, c := range map[string]struct {
		noCounters bool
		during     func(*server)
		aborted    string
	}{
		"finished":           {during: func(s *server) { s.finished++ }},
		"counted as aborted": {during: func(s *server) { s.aborted++ }, aborted: "vllm sglang"},
		"finished, another aborted": {during: func(s *server) {
			s.aborted += 4
			s.finished++
		}, aborted: "vllm"}, // vLLM counts only aborts of all requests
		// SGLang does not count a stream of one output.
		"not counted as finished": {during: func(*server) {}, aborted: "vllm"},
		"only a canary finished":  {during: func(s *server) { s.canaries++ }, aborted: "vllm"},
		"stopped": {
			during:  func(s *server) { s.err = errors.New("connection refused") },
			aborted: "vllm sglang",
		},
		"slow metrics": {during: func(s *server) { s.err = context.DeadlineExceeded }},
		"slow metrics, paused": {
			during:  func(s *server) { s.err, s.paused = context.DeadlineExceeded, true },
			aborted: "vllm sglang",
		},
		"another finished, paused": {during: func(s *server) {
			s.aborted++
			s.finished++
			s.paused = true
		}, aborted: "vllm sglang"},
		"finished while draining": {during: func(s *server) {
			s.finished++
			s.paused = true
		}},
		"no counters":         {noCounters: true, during: func(*server) {}},
		"no counters, paused": {noCounters: true, during: func(s *server) { s.paused = true }, aborted: "vllm"},
	} {
		for kind, bodies := range endings {
			for _, body := range bodies {
				synctest.Test(t, func(t *testing.T) {
					s := &server{aborted: 3, finished: 5, noCounters: c.noCounters}
					got := wasAborted(t, New(kind), s, body, func() { c.during(s) })
					if got != strings.Contains(c.aborted, kind) {
						t.Errorf("%s on %s: aborted is %v for %s", name, kind, got, body)
					}
				})
			}
		}
	}
}

func TestUnfinishedToolCall(t *testing.T) {
	call := func(arguments string) string {
		return fmt.Sprintf(completed, fmt.Sprintf(`{"type":"function_call","arguments":%q}`, arguments))
	}
	const toolUse = `{"type":"content_block_start","content_block":{"type":"tool_use"}}`
	for _, c := range []struct {
		kind, body string
		want       bool
	}{
		{"vllm", call(`{"a":1}`), false},
		{"vllm", call(""), false},
		{"vllm", call(`{"a":1}}`), false},
		{"vllm", call(`{"a":"x`), true},
		{"sglang", events(toolUse, messageDelta), true},
		{"sglang", events(toolUse, strings.Replace(messageDelta, "end_turn", "tool_use", 1)), false},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got := wasAborted(t, New(c.kind), &server{noCounters: true}, c.body, func() {}); got != c.want {
				t.Errorf("aborted is %v for %s", got, c.body)
			}
		})
	}
}

// On a busy SGLang, only what has finished since the last reading before an abort excuses it.
func TestBusyServer(t *testing.T) {
	for finishes, want := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			d, s := New("sglang"), new(server)
			got := wasAborted(t, d, s, endTurn, func() {
				if wasAborted(t, d, s, endTurn, func() { s.finished++ }) {
					t.Error("the other response counts as aborted")
				}
				wait.Elapse(endingDelay)
				s.aborted, s.finished = 1, s.finished+finishes
			})
			if got != want {
				t.Errorf("with %d more finished: aborted is %v", finishes, got)
			}
		})
	}
}

// Finished requests do not hide a call that aborts all requests, and no other call fails a
// response.
func TestAbortCalls(t *testing.T) {
	for name, c := range map[string]struct {
		kind                           string
		calls, callBytes, aborted, cut int
		earlier, want                  bool
	}{
		"vLLM, all":            {kind: "vllm", calls: 1, callBytes: len(`{"request_ids": []}`), want: true},
		"vLLM, all, earlier":   {kind: "vllm", calls: 1, callBytes: 2, earlier: true},
		"vLLM, another":        {kind: "vllm", calls: 1, callBytes: len(`{"request_ids":["x"]}`)},
		"vLLM, unknown size":   {kind: "vllm", calls: 1},
		"vLLM, refused":        {kind: "vllm", callBytes: 2},
		"SGLang, all":          {kind: "sglang", calls: 1, aborted: 1, cut: 2, want: true},
		"SGLang, all, earlier": {kind: "sglang", calls: 1, aborted: 1, cut: 2, earlier: true},
		"SGLang, another":      {kind: "sglang", calls: 1, aborted: 1, cut: 1},
		"SGLang, a disconnect": {kind: "sglang", aborted: 1, cut: 2},
	} {
		synctest.Test(t, func(t *testing.T) {
			d, s := New(c.kind), new(server)
			body := map[string]string{"vllm": fmt.Sprintf(completed, ""), "sglang": endTurn}[c.kind]
			call := func() { s.calls, s.callBytes, s.aborted, s.cut = c.calls, c.callBytes, c.aborted, c.cut }
			wasAborted(t, d, s, body, func() { s.finished++ })
			wait.Elapse(time.Millisecond)
			if c.earlier {
				call()
			}
			got := wasAborted(t, d, s, body, func() {
				wait.Elapse(maxBaselineAge / 3)
				s.mu.Lock()
				defer s.mu.Unlock()
				call()
				s.finished, s.canaries = s.finished+3, 3
			})
			if got != c.want {
				t.Errorf("%s: aborted is %v", name, got)
			}
		})
	}
}

// SGLang counts a call at once, but aborts only after its current step. One-token streams look like
// aborted ones, and must not count once the engine has acted on the call.
func TestAbortCallDuringSlowStep(t *testing.T) {
	type change = func(*server)
	all, shortStreams := func(s *server) { s.cut, s.finished = s.cut+5, s.finished+3 }, func(s *server) { s.cut += 2 }
	for name, c := range map[string]struct {
		changes []change
		want    bool
	}{
		"all": {[]change{all}, true},
		"all, after a timeout": {
			[]change{func(s *server) { s.err = context.DeadlineExceeded }, func(s *server) { s.err = nil }, all},
			true,
		},
		"another stream": {
			[]change{func(s *server) { s.cut++ }, func(*server) {}, shortStreams, func(s *server) { s.finished++ }},
			false,
		},
		"another, not streaming": {[]change{func(s *server) { s.finished++ }, func(*server) {}, shortStreams}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := new(server)
			apply := func(after time.Duration, f change) {
				wait.Elapse(after)
				s.mu.Lock()
				defer s.mu.Unlock()
				f(s)
			}
			got := wasAborted(t, New("sglang"), s, endTurn, func() {
				apply(maxBaselineAge/3, func(s *server) { s.calls, s.aborted = 1, 1 })
				wait.Elapse(4 * maxBaselineAge)
				for _, f := range c.changes {
					apply(maxBaselineAge, f)
				}
			})
			if got != c.want {
				t.Errorf("%s: aborted is %v", name, got)
			}
		})
	}
}

func TestEarlierAbortsDoNotCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, s := New("vllm"), new(server)
		for range 2 {
			if wasAborted(t, d, s, fmt.Sprintf(completed, ""), func() { s.finished++ }) {
				t.Error("an abort before the request counts")
			}
			s.aborted++
			wait.Elapse(maxBaselineAge)
		}
	})
}

// Slow metrics delay no request, and no ending that comes before its baseline. Timeouts pause them.
func TestSlowMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, s := New("sglang"), new(server)
		wasAborted(t, d, s, endTurn, func() {})
		s.delay, s.err = 5*time.Second, context.DeadlineExceeded
		for range 4 {
			wait.Elapse(s.delay + time.Second)
			began := time.Now()
			if wasAborted(t, d, s, endTurn, func() {}) || time.Since(began) > time.Millisecond {
				t.Errorf("an instant response took %v", time.Since(began))
			}
		}
		if s.scrapes != 4 {
			t.Errorf("%d requests for metrics, want two and two that timed out", s.scrapes)
		}
	})
}

func TestOtherEndingsCostNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(server)
		send(t, New("vllm"), s, "/v1/messages", endTurn, func() {}).Close()
		send(t, New("llamacpp"), s, "/v1/messages", endTurn, func() {}).Close()
		if s.scrapes != 0 {
			t.Errorf("%d requests for metrics", s.scrapes)
		}
		if wasAborted(t, New("sglang"), s, strings.Replace(
			endTurn, "end_turn", "tool_use", 1,
		), func() { s.aborted++ }) ||
			s.scrapes != 1 {
			t.Errorf("a tool call counts as aborted, or %d requests for metrics", s.scrapes)
		}
	})
}

// A request that finished long before an abort does not hide it, even if the response was silent
// since.
func TestSilentResponse(t *testing.T) {
	for _, body := range []string{endTurn, events(messageDelta)} {
		synctest.Test(t, func(t *testing.T) {
			s := new(server)
			count := func(counter *int) {
				s.mu.Lock()
				defer s.mu.Unlock()
				*counter++
			}
			if !wasAborted(t, New("sglang"), s, body, func() {
				count(&s.finished)
				wait.Elapse(3 * time.Second)
				count(&s.aborted)
			}) {
				t.Errorf("%s passed as complete", body)
			}
			scrapes := s.scrapes
			wait.Elapse(time.Minute)
			if s.scrapes != scrapes {
				t.Error("the readings continue after the response")
			}
		})
	}
}

// The real servers' metrics show a call that aborts all requests, and no other fault looks like
// one.
func TestRecordedAbortCalls(t *testing.T) {
	for _, kind := range []string{"vllm", "sglang"} {
		read := func(e recording.Exchange) *reading {
			get := func(context.Context, string) (int, []byte, error) { return e.Status, []byte(e.Body), nil }
			return New(kind).scrape(t.Context(), get, new(reading))
		}
		for fault, scene := range recording.Load(t, kind).Scenes {
			got := read(scene.After["/metrics"]).abortedAllSince(read(scene.Before["/metrics"]))
			if got != (fault == "abort") {
				t.Errorf("%s, %s: all aborted is %v", kind, fault, got)
			}
		}
	}
}
