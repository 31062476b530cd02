// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/hastate/hastate/internal/testutil/recording"
)

func check(t *testing.T, contentType, body string, want UsageCounts) {
	t.Helper()
	if contentType == "ndjson" || strings.Contains(contentType, "event-stream") {
		var got UsageCounts
		for line := range strings.Lines(body) {
			got.Event([]byte(strings.TrimPrefix(line, "data:")))
		}
		if got != want {
			t.Errorf("got %+v, want %+v: %.200s", got, want, body)
		}
		return
	}
	for _, r := range []io.Reader{strings.NewReader(body), iotest.OneByteReader(strings.NewReader(body))} {
		var got UsageCounts
		counted := got.Document(io.NopCloser(r))
		if passed, err := io.ReadAll(counted); got != want || err != nil || string(passed) != body {
			t.Errorf("got %+v, want %+v; passed %d of %d bytes, %v: %.200s",
				got, want, len(passed), len(body), err, body)
		}
	}
}

func TestRecordings(t *testing.T) {
	for _, server := range []string{"vllm", "sglang"} {
		requests := recording.Load(t, server).Scenes[recording.Undisturbed].Requests
		for _, api := range []string{"chat", "responses", "messages"} {
			for _, name := range []string{": in reasoning", ": reasoning, not streamed"} {
				check(t, requests[api+name].ContentType, requests[api+name].Body, UsageCounts{43, 31})
			}
		}
	}
}

func TestOtherServers(t *testing.T) {
	for _, c := range [][2]string{
		{
			"event-stream",
			`data: {"choices":[{"finish_reason":"stop"}],"timings":{"cache_n":5,"prompt_n":2,"predicted_n":3}}` +
				"\r\n\r\n",
		},
		{
			"event-stream",
			`data: {"message":{"usage":{"cache_read_input_tokens":5,"input_tokens":2}}}` + "\n\n" +
				`data: {"usage":{"output_tokens":3}}` + "\n\n",
		},
		{
			"event-stream",
			`data: {"response":{"usage":{"input_tokens":7,"output_tokens":3},"tools":[{"usage":{"input_tokens":1}}]}}` +
				"\n\n",
		},
		{"ndjson", `{"response":"a"}` + "\n" + `{"done":true,"prompt_eval_count":7,"eval_count":3}` + "\n"},
		{"json", `{"text":"a","meta_info":{"prompt_tokens":7,"completion_tokens":3}}`},
	} {
		check(t, c[0], c[1], UsageCounts{7, 3})
	}
	check(t, "json", `{"data":[`+strings.Repeat("0.5,", 1e4)+`0],"usage":{"total_tokens":7}}`, UsageCounts{7, 0})
	check(t, "json", `{"usage":{"prompt_tokens":-7}}`, UsageCounts{})
}
