// SPDX-License-Identifier: Apache-2.0

package inference

import (
	"strings"
	"testing"
)

func TestRequests_AreClassified(t *testing.T) {
	extra := mustParse("/metrics", "post:/app/*/run", "GET /ui/**")
	for want, requests := range map[string][]string{
		"stateless": {
			"POST /v1/chat/completions",
			"OPTIONS /v1/chat/completions",
			"HEAD /v1/models",
			"GET /v1/models/org/llama:8b",
			"POST /api/generate",
			"POST /v2/models/m/versions/2/infer",
			"POST /inference.GRPCInferenceService/ModelInfer",
			"POST /generative_scoring",
			"POST /inference/v1/generate",
			"POST /v1/messages/render",
			"POST /v1/chat/completions/derender",
			"POST /v1/decisions",
			"POST /v1/systemone",
			"POST /separate_reasoning",
			"PUT /generate",
			"POST /similarity",
			"GET /ready",
			"GET /health",
			"HEAD /",
			"GET /v2/health/ready",
			"POST /grpc.health.v1.Health/Check",
		},
		"allowed": {
			"POST /v1/responses", "GET /", "GET /props", "POST /inference.GRPCInferenceService/ModelStreamInfer",
			"GET /health_generate", "GET /load", "POST /open_session",
			"POST /v1/videos/sync", "DELETE /v1/videos/1", "GET /v1/audio/speech/stream",
			"PUT /metrics", "POST /app/a/run", "GET /ui/a/b",
		},
		"refused": {
			"POST /sleep",
			"POST /pause",
			"GET /flush_cache",
			"POST /v1/load_lora_adapter",
			"POST /api/pull",
			"DELETE /api/delete",
			"GET /server_info",
			"POST /abort_requests",
			"POST /v1/fault_tolerance/apply",
			"POST /v1/set_lora",
			"GET /v1/videos",
			"DELETE /v1/models/m",
			"POST /props",
			"POST /models/unload",
			"POST /v2/repository/models/m/unload",
			"POST /v2/models/m/trace/setting",
			"POST /inference.GRPCInferenceService/RepositoryModelUnload",
			"POST /v1/threads/t/messages",
			"post /v1/completions",
			"GET /v1/models/../../flush_cache",
			"GET /v1/models/..;/x",
			`GET /v1/models/..\x`,
			"GET /v1/models/%2e%2e/x",
			"GET /v1/models//x",
			"GET /v1/models/x\x00",
			"GET /v1/models/．．/x",
			"POST /v2/models/x?/infer",
			"POST /v1/completions/",
			"OPTIONS *",
			"GET ",
			"GET /app/a/run",
			"POST /app/a/b/run",
			"GET /ui",
		},
	} {
		for _, request := range requests {
			method, path, _ := strings.Cut(request, " ")
			got := map[[2]bool]string{
				{true, true}:   "stateless",
				{false, true}:  "allowed",
				{false, false}: "refused",
			}[[2]bool{Stateless(method, path), Allowed(method, path, extra)}]
			if got != want {
				t.Errorf("%q is %s, want %s", request, got, want)
			}
		}
	}
}

func TestParse_RefusesPatternsThatCannotMatch(t *testing.T) {
	for _, pattern := range []string{"", "POST", "app/run", "/a//b", "/a/../b", "/**/a", "/a*", "/a%2Fb", "FETCH:/a"} {
		if _, err := Parse(pattern); err == nil {
			t.Errorf("%q was accepted", pattern)
		}
	}
}

// vLLM checks its key only below /v1, /v2, /inference and /cohere.
func TestUnguarded_CoversVLLM(t *testing.T) {
	for _, path := range []string{"/generative_scoring", "/score", "/pooling", "/invocations"} {
		if !Unguarded("POST", path) {
			t.Errorf("%s would run without the server's key", path)
		}
	}
}
