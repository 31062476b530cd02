// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/hastate/hastate/internal/engine/evidence"
)

func TestProgress_Engines(t *testing.T) {
	for kind, answers := range map[string]map[string]reply{
		"vllm": {"GET /metrics": ok(`vllm:iteration_tokens_total_count{engine="0",model_name="m"} 5
vllm:iteration_tokens_total_count{model_name="m",engine="1"} 7
vllm:num_requests_running{engine="0"} 0
vllm:num_requests_running{engine="1"} 2
vllm:num_requests_waiting{engine="1"} 4
vllm:num_requests_waiting_by_reason{engine="1",reason="deferred"} 3
`)},
		"sglang": {
			"GET /metrics": ok(`sglang:realtime_tokens_total{dp_rank="0",mode="decode"} 5
sglang:realtime_tokens_total{dp_rank="1",mode="decode"} 3
sglang:realtime_tokens_total{dp_rank="1",mode="prefill_compute"} 4
sglang:num_running_reqs{dp_rank="0"} 9
`),
			"GET /v1/loads": ok(`{"loads":[{"dp_rank":0},{"dp_rank":1,"num_running_reqs":2,"num_waiting_reqs":1}]}`),
		},
	} {
		server := open(t, kind, Config{Target: serve(t, &fake{answers: answers})})

		// SGLang's scheduler gets only a moment to respond, which a busy machine may miss.
		progress, err := server.Progress(soon(t))
		for err == nil && progress.InStep {
			progress, err = server.Progress(soon(t))
		}
		want := evidence.Engines{"0": {Steps: 5}, "1": {Steps: 7, Requests: 3}}
		if err != nil || progress.Engines == nil || !maps.Equal(*progress.Engines, want) {
			t.Errorf("%s: %+v, %v", kind, progress.Engines, err)
		}
	}
}

func TestVLLM_CanaryAtNamesTheEngine(t *testing.T) {
	rank := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodPost {
			http.NotFound(w, r)
			return
		}
		rank <- r.Header.Get("X-data-parallel-rank")
	}))
	defer server.Close()

	opened, _ := open(t, "vllm", Config{Target: server.URL, Model: "m"}).(*vllm)
	if err := opened.CanaryAt(soon(t), "3"); err != nil {
		t.Fatal(err)
	}
	if got := <-rank; got != "3" {
		t.Errorf("the canary went to engine %q", got)
	}
}
