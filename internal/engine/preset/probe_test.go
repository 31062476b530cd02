// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	loading  = pb.InstanceState_INSTANCE_STATE_LOADING
	live     = pb.InstanceState_INSTANCE_STATE_LIVE
	warm     = pb.InstanceState_INSTANCE_STATE_WARM
	ready    = pb.InstanceState_INSTANCE_STATE_READY
	draining = pb.InstanceState_INSTANCE_STATE_DRAINING
	failed   = pb.InstanceState_INSTANCE_STATE_FAILED
)

// The answers of real servers, from their sources.
const (
	vllmModels   = `{"object":"list","data":[{"id":"llama","object":"model","created":1766076192,"owned_by":"vllm","root":"/models/llama","parent":null,"max_model_len":8192,"permission":[]}]}`
	sglangModels = `{"object":"list","data":[{"id":"llama","object":"model","created":1766076192,"owned_by":"sglang","root":"llama","max_model_len":8192}]}`
	sglangInfo   = `{"model_path":"/models/llama","served_model_name":"llama","tokenizer_path":"/models/llama","is_generation":true,"preferred_sampling_params":null,"weight_version":"v7"}`
	tgiInfo      = `{"model_id":"big/bloom","model_sha":"e985a63cdc139290c5f700ff1929f0b5942cced2","model_pipeline_tag":"text-generation","max_concurrent_requests":128,"router":"text-generation-router","version":"3.3.6"}`
	llamaModels  = `{"object":"list","data":[{"id":"llama","object":"model","created":1735142223,"owned_by":"llamacpp","meta":{"n_params":8030261312}}]}`
	llamaLoading = `{"error":{"code":503,"message":"Loading model","type":"unavailable_error"}}`
	ollamaPs     = `{"models":[{"name":"qwen2.5:0.5b","model":"qwen2.5:0.5b","size":531864576,"digest":"a8b0c51577010a279d933d14c2a8ab4b268079d44c5c8830c0a93900f1827c67","details":{},"expires_at":"2318-03-01T00:00:00Z","size_vram":531864576,"context_length":4096}]}`
	tritonIndex  = `[{"name":"resnet","version":"1","state":"UNAVAILABLE","reason":"unloaded"},{"name":"resnet","version":"2","state":"READY"}]`
)

// kept is the map with some answers added or replaced.
func kept(base map[string]reply, more map[string]reply) map[string]reply {
	all := make(map[string]reply)
	for _, m := range []map[string]reply{base, more} {
		maps.Copy(all, m)
	}
	return all
}

var (
	vllmFake    = map[string]reply{"GET /health": ok(""), "GET /v1/models": ok(vllmModels)}
	vllmDevFake = kept(vllmFake, map[string]reply{
		"GET /is_sleeping": ok(`{"is_sleeping":false}`),
		"GET /is_paused":   ok(`{"is_paused":false}`),
	})
	sglangFake = map[string]reply{
		"GET /health":     ok(""),
		"GET /ready":      ok(""),
		"GET /model_info": ok(sglangInfo),
		"GET /v1/models":  ok(sglangModels),
	}
	tgiFake = map[string]reply{
		"GET /health": ok(""),
		"GET /info":   ok(tgiInfo),
		"GET /ping":   ok(""),
		"GET /v2":     ok(`{"name":"text-generation-inference","version":"3.3.6","extensions":[]}`),
	}
	llamaFake = map[string]reply{
		"GET /health":    ok(`{"status":"ok"}`),
		"GET /models":    ok(llamaModels),
		"GET /v1/models": ok(llamaModels),
		"GET /props":     ok(`{"total_slots":1,"model_path":"llama.gguf","is_sleeping":false}`),
	}
	ollamaFake = map[string]reply{
		"GET /":       ok("Ollama is running"),
		"GET /api/ps": ok(ollamaPs),
		"GET /v1/models": ok(
			`{"object":"list","data":[{"id":"qwen2.5:0.5b","object":"model","created":1,"owned_by":"library"}]}`,
		),
	}
	tritonFake = map[string]reply{
		"GET /v2/health/live":       ok(""),
		"GET /v2/health/ready":      ok(""),
		"POST /v2/repository/index": ok(tritonIndex),
		"GET /v2":                   ok(`{"name":"triton","version":"2.60.0","extensions":["model_repository"]}`),
	}
	torchFake = map[string]reply{"GET /ping": ok("{\n  \"status\": \"Healthy\"\n}\n")}
	rayFake   = map[string]reply{"GET /-/healthz": ok("success"), "GET /-/routes": ok(`{"/":"llm_app"}`)}
)

func TestProbe(t *testing.T) {
	for _, c := range []struct {
		name, preset, model string
		answers             map[string]reply
		missing             reply
		reach               Reach
		state               pb.InstanceState
		models, reason      string
	}{
		{"ready", "vllm", "", vllmFake, reply{}, Answered, ready, "llama", "GET /health: 200"},
		{"ready, development mode", "vllm", "", vllmDevFake, reply{}, Answered, ready, "llama", ""},
		{
			"health is 200 while it sleeps",
			"vllm",
			"",
			kept(vllmDevFake, map[string]reply{"GET /is_sleeping": ok(`{"is_sleeping":true}`)}),
			reply{},
			Answered,
			warm,
			"llama",
			"is_sleeping",
		},
		{
			"paused",
			"vllm",
			"",
			kept(vllmDevFake, map[string]reply{"GET /is_paused": ok(`{"is_paused":true}`)}),
			reply{},
			Answered,
			warm,
			"llama",
			"is_paused",
		},
		{
			"engine dead",
			"vllm",
			"",
			kept(vllmFake, map[string]reply{"GET /health": not(503)}),
			reply{},
			Answered,
			failed,
			"",
			"engine has died",
		},
		{"is sglang", "vllm", "", sglangFake, reply{}, Silent, 0, "", "preset sglang, not vllm"},
		{
			"is ollama", "vllm", "", ollamaFake, says(404, "404 page not found"), Silent, 0, "",
			"preset ollama, not vllm",
		},

		{"ready", "sglang", "", sglangFake, reply{}, Answered, ready, "llama:v7", "GET /ready"},
		{
			"ready, older",
			"sglang",
			"",
			map[string]reply{"GET /health": ok(""), "GET /get_model_info": ok(sglangInfo)},
			reply{},
			Answered,
			ready,
			"llama:v7",
			"",
		},
		{
			"starting",
			"sglang",
			"",
			kept(sglangFake, map[string]reply{"GET /ready": not(503), "GET /health": not(503)}),
			reply{},
			Answered,
			loading,
			"",
			"starting or stopping",
		},
		{
			"was found ill, and works again",
			"sglang",
			"",
			kept(sglangFake, map[string]reply{"GET /ready": not(503)}),
			reply{},
			Answered,
			ready,
			"llama:v7",
			"GET /health",
		},
		{"is vllm", "sglang", "", vllmFake, reply{}, Silent, 0, "", "preset vllm, not sglang"},

		{
			"ready",
			"tgi",
			"",
			tgiFake,
			reply{},
			Answered,
			ready,
			"big/bloom:e985a63cdc139290c5f700ff1929f0b5942cced2",
			"",
		},
		{
			"unhealthy",
			"tgi",
			"",
			kept(tgiFake, map[string]reply{
				"GET /health": says(503, `{"error":"unhealthy","error_type":"healthcheck"}`),
			}),
			reply{},
			Answered,
			failed,
			"",
			"GET /health: 503 unhealthy",
		},
		{"is vllm", "tgi", "", vllmFake, reply{}, Silent, 0, "", "preset vllm, not tgi"},

		{"ready", "llamacpp", "", llamaFake, reply{}, Answered, ready, "llama", ""},
		{
			"loading",
			"llamacpp",
			"",
			map[string]reply{},
			says(503, llamaLoading),
			Answered,
			loading,
			"",
			"GET /health: 503 Loading model",
		},
		{
			"asleep",
			"llamacpp",
			"",
			kept(llamaFake, map[string]reply{"GET /props": ok(`{"is_sleeping":true}`)}),
			reply{},
			Answered,
			warm,
			"llama",
			"after being idle",
		},
		{
			"router, nothing loaded",
			"llamacpp",
			"",
			kept(llamaFake, map[string]reply{"GET /models": ok(`{"data":[{"id":"a","status":{"value":"unloaded"}}]}`)}),
			reply{},
			Answered,
			live,
			"",
			"no model is loaded",
		},
		{
			"router, loading",
			"llamacpp",
			"a",
			kept(llamaFake, map[string]reply{
				"GET /models": ok(
					`{"data":[{"id":"a","status":{"value":"loading"}},{"id":"b","status":{"value":"loaded"}}]}`,
				),
			}),
			reply{},
			Answered,
			loading,
			"",
			"a is loading",
		},
		{
			"router, loaded",
			"llamacpp",
			"",
			kept(llamaFake, map[string]reply{
				"GET /models": ok(
					`{"data":[{"id":"a","status":{"value":"loading"}},{"id":"b","status":{"value":"loaded"}}]}`,
				),
			}),
			reply{},
			Answered,
			ready,
			"b",
			"",
		},
		{
			"router, its process has died",
			"llamacpp",
			"",
			kept(llamaFake, map[string]reply{
				"GET /models":        ok(`{"data":[{"id":"a","status":{"value":"loaded"}}]}`),
				"GET /props?model=a": says(500, "proxy error: Could not establish connection"),
			}),
			reply{},
			Answered,
			failed,
			"",
			"has died",
		},
		{
			"router, failed",
			"llamacpp",
			"a",
			kept(llamaFake, map[string]reply{
				"GET /models": ok(`{"data":[{"id":"a","status":{"value":"unloaded","failed":true,"exit_code":1}}]}`),
			}),
			reply{},
			Answered,
			live,
			"",
			"could not be loaded, see the server's log",
		},

		{
			"ready",
			"ollama",
			"",
			ollamaFake,
			reply{},
			Answered,
			ready,
			"qwen2.5:0.5b@sha256:a8b0c51577010a279d933d14c2a8ab4b268079d44c5c8830c0a93900f1827c67",
			"",
		},
		{
			"nothing loaded",
			"ollama",
			"",
			map[string]reply{"GET /api/ps": ok(`{"models":[]}`)},
			reply{},
			Answered,
			live,
			"",
			"a model is not in memory",
		},
		{
			"another loaded",
			"ollama",
			"llama3",
			ollamaFake,
			reply{},
			Answered,
			live,
			"qwen2.5:0.5b@sha256:a8b0c51577010a279d933d14c2a8ab4b268079d44c5c8830c0a93900f1827c67",
			"llama3 is not in memory",
		},
		{"is vllm", "ollama", "", vllmFake, reply{}, Silent, 0, "", "preset vllm, not ollama"},

		{"ready", "triton", "", tritonFake, reply{}, Answered, ready, "resnet:2", ""},
		{
			"stopping",
			"triton",
			"",
			kept(tritonFake, map[string]reply{"GET /v2/health/live": says(503, `{"error":"Server exiting"}`)}),
			reply{},
			Answered,
			draining,
			"",
			"Server exiting",
		},
		{
			"no model",
			"triton",
			"",
			kept(tritonFake, map[string]reply{"POST /v2/repository/index": ok(`[]`)}),
			reply{},
			Answered,
			live,
			"",
			"no model is loaded",
		},
		{
			"a model failed",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/health/ready": not(400),
				"POST /v2/repository/index": ok(
					`[{"name":"resnet","version":"1","state":"UNAVAILABLE","reason":"CUDA out of memory"}]`,
				),
			}),
			reply{},
			Answered,
			failed,
			"",
			"resnet version 1: CUDA out of memory",
		},
		{
			"a model loads",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/health/ready":      not(400),
				"POST /v2/repository/index": ok(`[{"name":"resnet","version":"1","state":"LOADING","reason":""}]`),
			}),
			reply{},
			Answered,
			loading,
			"",
			"resnet version 1 is loading",
		},
		{
			"the version before is unloaded",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/health/ready":      not(400),
				"POST /v2/repository/index": ok(`[{"name":"resnet","version":"1","state":"UNLOADING"},{"name":"resnet","version":"2","state":"READY"}]`),
			}),
			reply{},
			Answered,
			ready,
			"resnet:2",
			"version 1 is being unloaded",
		},
		{
			"a backend has died",
			"triton",
			"",
			kept(tritonFake, map[string]reply{"GET /v2/health/ready": not(400)}),
			reply{},
			Answered,
			failed,
			"resnet:2",
			"though its models are loaded",
		},
		{
			"the other model failed",
			"triton",
			"resnet",
			kept(tritonFake, map[string]reply{"GET /v2/health/ready": not(400), "GET /v2/models/resnet/ready": ok("")}),
			reply{},
			Answered,
			ready,
			"resnet:2",
			"",
		},
		{"is tgi", "triton", "", tgiFake, reply{}, Silent, 0, "", "preset tgi, not triton"},

		{
			"ready",
			"mlserver",
			"",
			kept(tritonFake, map[string]reply{
				"POST /v2/repository/index": ok(`[{"name":"iris","version":"v1","state":"READY","reason":""}]`),
			}),
			reply{},
			Answered,
			ready,
			"iris:v1",
			"",
		},
		{
			"ready without a model",
			"mlserver",
			"",
			kept(tritonFake, map[string]reply{
				"POST /v2/repository/index": ok(`[{"name":"iris","version":"v1","state":"UNAVAILABLE","reason":""}]`),
			}),
			reply{},
			Answered,
			live,
			"",
			"",
		},
		{
			"no repository",
			"oip",
			"",
			map[string]reply{"GET /v2/health/live": ok(""), "GET /v2/health/ready": ok("")},
			reply{},
			Answered,
			ready,
			"",
			"",
		},
		{
			"no repository, not ready",
			"oip",
			"",
			map[string]reply{"GET /v2/health/live": ok(""), "GET /v2/health/ready": not(400)},
			reply{},
			Answered,
			loading,
			"",
			"",
		},

		{"ready", "torchserve", "", torchFake, reply{}, Answered, ready, "", "Healthy"},
		{
			"workers missing",
			"torchserve",
			"",
			map[string]reply{"GET /ping": says(500, `{"status": "Unhealthy"}`)},
			reply{},
			Answered,
			live,
			"",
			"fewer workers",
		},
		{"is tgi", "torchserve", "", tgiFake, reply{}, Silent, 0, "", "preset tgi, not torchserve"},

		{"ready", "rayserve", "", rayFake, reply{}, Answered, ready, "llm_app", ""},
		{
			"draining",
			"rayserve",
			"",
			map[string]reply{
				"GET /-/healthz": {
					status: 503,
					body:   "This node is being drained.",
					header: map[string]string{"Content-Type": "text/plain"},
				},
			},
			reply{},
			Answered,
			draining,
			"",
			"being drained",
		},
		{
			"no application",
			"rayserve",
			"",
			kept(rayFake, map[string]reply{"GET /-/routes": ok(`{}`)}),
			reply{},
			Answered,
			live,
			"",
			"",
		},

		{"ready", "openai", "", vllmFake, reply{}, Answered, ready, "llama", "engine health is unknown"},
		{
			"asks for a key",
			"openai",
			"",
			map[string]reply{"GET /v1/models": says(401, `{"error":"Unauthorized"}`)},
			reply{},
			Silent,
			0,
			"",
			"API key missing or rejected",
		},
		{
			"no models",
			"openai",
			"",
			map[string]reply{"GET /v1/models": ok(`{"object":"list","data":[]}`)},
			reply{},
			Answered,
			live,
			"",
			"",
		},
		{
			"no list",
			"openai",
			"",
			map[string]reply{"GET /v1/models": ok(`{"hello":"world"}`)},
			reply{},
			Silent,
			0,
			"",
			"",
		},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			url := serve(t, &fake{answers: c.answers, missing: c.missing})
			probe := open(t, c.preset, Config{Target: url + "/", Model: c.model}).Probe(soon(t))
			if probe.Reach != c.reach ||
				probe.State != c.state ||
				modelText(probe.Models) != c.models ||
				!strings.Contains(probe.Reason, c.reason) ||
				probe.Reason == "" {
				t.Errorf(
					"got reach %v, %v, models %q, reason %q\nwant %v, %v, %q, with %q",
					probe.Reach,
					probe.State,
					modelText(probe.Models),
					probe.Reason,
					c.reach,
					c.state,
					c.models,
					c.reason,
				)
			}
		})
	}
}

// An engine that hangs is seen by its counters: what asks the engine itself must not make
// the server silent, or a long prefill would.
func TestProbeOfBusyEngine(t *testing.T) {
	for name, answers := range map[string]map[string]reply{
		"vllm":   kept(vllmDevFake, map[string]reply{"GET /is_sleeping": hangs}),
		"sglang": {"GET /health": hangs, "GET /get_model_info": ok(sglangInfo)},
		// Somebody has asked for its health before.
		"sglang ill": {"GET /ready": not(503), "GET /health": hangs, "GET /model_info": ok(sglangInfo)},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := briefly(t)
				name, _, _ := strings.Cut(name, " ")
				probe := offline(t, name, &fake{answers: answers}).Probe(ctx)
				if ctx.Err() != nil ||
					probe.Reach != Answered ||
					probe.State != ready ||
					!strings.Contains(probe.Reason, "busy or hung") {
					t.Errorf("got %+v", probe)
				}
			})
		})
	}
}

// SGLang finds itself ill when its health check gets no token for 20 s, as in a long prefill.
// Whoever probes so patiently must not take that for a start.
func TestProbePatiently(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		probe := offline(t, "sglang", &fake{answers: map[string]reply{
			"GET /ready":      not(503),
			"GET /health":     {status: 503, after: 20 * time.Second},
			"GET /model_info": ok(sglangInfo),
		}}).Probe(ctx)
		if probe.State != ready {
			t.Errorf("got %+v", probe)
		}
	})
}

func TestProbeOfNothing(t *testing.T) {
	for _, name := range Names() {
		t.Run(name, func(t *testing.T) {
			target := closedPort
			if name != "tcp" && name != "grpc-health" {
				target = "http://" + target
			}
			probe := open(t, name, Config{Target: target}).Probe(soon(t))
			if probe.Reach != Refused || !strings.Contains(probe.Reason, "connection refused: check") {
				t.Errorf("got %+v", probe)
			}
		})
	}
}

func TestRecognise(t *testing.T) {
	for want, answers := range map[string]map[string]reply{
		"vllm":       vllmFake,
		"sglang":     sglangFake,
		"tgi":        tgiFake,
		"llamacpp":   llamaFake,
		"ollama":     ollamaFake,
		"triton":     tritonFake,
		"mlserver":   {"GET /v2": ok(`{"name":"mlserver","version":"1.7.1","extensions":[]}`)},
		"oip":        {"GET /v2": ok(`{"name":"other","version":"1"}`)},
		"torchserve": torchFake,
		"rayserve":   rayFake,
		"openai":     {"GET /v1/models": ok(`{"object":"list","data":[{"id":"m","owned_by":"me"}]}`)},
		"http":       {"GET /": ok("hello")},
	} {
		t.Run(want, func(t *testing.T) {
			got, evidence, err := Recognise(soon(t), Config{Target: serve(t, &fake{answers: answers})})
			if err != nil || got != want || evidence == "" {
				t.Errorf("got %q (%s), %v", got, evidence, err)
			}
		})
	}
	if name, _, err := Recognise(soon(t), Config{Target: "http://" + closedPort}); err == nil {
		t.Errorf("got %s where nothing listens", name)
	}
}
