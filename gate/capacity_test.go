// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"net/http"
	"testing"
)

func TestCapacity_ByServerKind(t *testing.T) {
	const workers = `"internal_states":[{"effective_max_running_requests_per_dp":8},{"effective_max_running_requests_per_dp":8}]`
	for name, c := range map[string]struct {
		kind, path, body      string
		setting, queued, want int
	}{
		"llama.cpp with a queue": {"llamacpp", "/props", `{"total_slots":4}`, 0, 1, 4},
		"SGLang, data parallel":  {"sglang", "/server_info", `{"max_running_requests":8,` + workers + `}`, 0, 0, 16},
		"SGLang without a limit": {"sglang", "/server_info", `{"max_running_requests":null,` + workers + `}`, 0, 0, 0},
		"older SGLang":           {"sglang", "/get_server_info", `{"max_running_requests":8}`, 0, 0, 8},
		"TGI":                    {"tgi", "/info", `{"max_concurrent_requests":128}`, 0, 0, 128},
		"TGI with a queue":       {"tgi", "/info", `{"max_concurrent_requests":128}`, 0, 1, 3},
		"vLLM":                   {"vllm", "/", "", 0, 0, 0},
		"vLLM with a queue":      {"vllm", "/", "", 0, 1, 3},
		"setting":                {"vllm", "/", "", 9, 1, 9},
	} {
		t.Run(name, func(t *testing.T) {
			server := http.NewServeMux()
			server.HandleFunc(c.path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, c.body) })
			g := newWorld(t).add("n1", server, func(cfg *Config) {
				in := &cfg.Instances[0]
				in.Kind, in.Capacity, in.Status = c.kind, c.setting, func() InstanceStatus { return InstanceStatus{Running: 3, Queued: c.queued} }
			}).gate
			b := g.local["default"]
			until(t, equals("capacity", func() int64 {
				b.detectCapacity(t.Context(), sideChannel{through: g.instances.http1, address: b.Address, header: http.Header{}, limit: bufferBytes})
				return int64(b.capacity())
			}, int64(c.want)))
		})
	}
}
