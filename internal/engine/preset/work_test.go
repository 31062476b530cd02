// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const vllmMetrics = `# HELP vllm:num_requests_running Number of requests in model execution batches.
# TYPE vllm:num_requests_running gauge
vllm:num_requests_running{engine="0",model_name="llama"} 3.0
vllm:num_requests_running{engine="1",model_name="llama"} 1.0
# TYPE vllm:num_requests_waiting gauge
vllm:num_requests_waiting{engine="0",model_name="llama"} 2.0
vllm:num_requests_waiting_by_reason{engine="0",model_name="llama",reason="capacity"} 50.0
vllm:kv_cache_usage_perc{engine="0",model_name="llama"} 0.25
# TYPE vllm:iteration_tokens_total histogram
vllm:iteration_tokens_total_bucket{engine="0",le="1.0",model_name="llama"} 7.0
vllm:iteration_tokens_total_count{engine="0",model_name="llama"} 1.5e+03
vllm:iteration_tokens_total_sum{engine="0",model_name="llama"} 9999.0
vllm:prefix_cache_queries_total{engine="0",model_name="llama"} 4000.0
vllm:prefix_cache_queries_total{engine="1",model_name="llama"} 300.0
vllm:request_success_total{engine="0",finished_reason="stop",model_name="llama"} 20.0
vllm:request_success_total{engine="0",finished_reason="length",model_name="llama"} 1.0
`

const sglangMetrics = `sglang:num_running_reqs{model_name="llama",tp_rank="0"} 5.0
sglang:num_queue_reqs{model_name="llama",tp_rank="0"} 0.0
sglang:generation_tokens_total{model_name="llama"} 1.0
sglang:num_requests_total{is_streaming="true",model_name="llama"} 30.0
sglang:num_requests_total{is_streaming="false",model_name="llama"} 4.0
sglang:num_aborted_requests_total{model_name="llama"} 2.0
sglang:realtime_tokens_total{mode="decode",tp_rank="0"} 700.0
sglang:realtime_tokens_total{mode="prefill_compute",tp_rank="0"} 200.0
`

const llamaMetrics = `# HELP llamacpp:n_decode_total Total number of llama_decode() calls
# TYPE llamacpp:n_decode_total counter
llamacpp:n_decode_total 250
llamacpp:tokens_predicted_total 90
llamacpp:requests_processing 1
llamacpp:requests_deferred 2
`

const tgiMetrics = `tgi_batch_inference_count{method="prefill"} 10
tgi_batch_inference_count{method="decode"} 91
tgi_batch_inference_success{method="prefill"} 9
tgi_batch_inference_success{method="decode"} 91
tgi_batch_current_size 0
tgi_queue_size 4
tgi_request_count 9
tgi_request_success 6
tgi_request_failure{err="dropped"} 2
`

func counts(steps uint64, running, queued uint32, turnover, completed uint64) Progress {
	return Progress{Steps: steps, Running: running, Queued: queued, Turnover: turnover, Completed: completed}
}

// reads is p with a gauge that moves while a prompt is read.
func reads(p Progress, gauge float64) Progress {
	p.Reading = math.Float64bits(gauge)
	return p
}

func TestProgress(t *testing.T) {
	metrics := func(page string) map[string]reply { return map[string]reply{"GET /metrics": ok(page)} }
	for _, c := range []struct {
		name, preset string
		answers      map[string]reply
		want         Progress
		missing      string // what ErrUnsupported says to do
	}{
		{"all engines", "vllm", metrics(vllmMetrics), reads(counts(1500, 4, 2, 4321, 21), 0.25), ""},
		{
			"no prefix caching, so that some ends are not seen",
			"vllm",
			metrics(strings.ReplaceAll(vllmMetrics, "vllm:prefix_cache", "x")),
			reads(counts(1500, 4, 2, 0, 21), 0.25),
			"",
		},
		{
			"Rust frontend",
			"vllm",
			metrics("vllm:generation_tokens_total 7\nvllm:prompt_tokens_total 30\nvllm:num_requests_running 2\n"),
			counts(37, 2, 0, 0, 0),
			"",
		},
		{
			"failed requests have not completed",
			"vllm",
			metrics(vllmMetrics + `vllm:request_success_total{finished_reason="error"} 5`),
			reads(counts(1500, 4, 2, 4326, 21), 0.25),
			"",
		},
		{
			"deferred",
			"vllm",
			metrics(vllmMetrics + `vllm:num_requests_waiting_by_reason{reason="deferred"} 1`),
			reads(Progress{Steps: 1500, Running: 4, Queued: 2, Turnover: 4321, Completed: 21, Parked: 1}, 0.25),
			"",
		},
		{"no log stats", "vllm", metrics("process_cpu_seconds_total 5\n"), Progress{}, "without --disable-log-stats"},
		{
			"the scheduler knows better",
			"sglang",
			kept(metrics(sglangMetrics), map[string]reply{
				"GET /v1/loads": ok(`{"timestamp":"","version":"0.5.9","loads":[{"dp_rank":0,"num_running_reqs":0,"num_waiting_reqs":0},{"dp_rank":1,"num_running_reqs":2,"num_waiting_reqs":1}]}`),
			}),
			counts(900, 2, 1, 36, 34),
			"",
		},
		{"older, no loads", "sglang", metrics(sglangMetrics), counts(900, 5, 0, 36, 34), ""},
		{
			"older, no steps",
			"sglang",
			metrics(strings.ReplaceAll(sglangMetrics, "sglang:realtime", "x")),
			Progress{Steps: 1, Running: 5, Completed: 34, Hidden: true},
			"",
		},
		{"no tokens either", "sglang", metrics("sglang:num_requests_total 3\n"), Progress{}, "newer release"},
		{"nothing asked yet", "sglang", metrics("sglang:num_running_reqs 1\n"), counts(0, 1, 0, 0, 0), ""},
		{"no metrics", "sglang", nil, Progress{}, "--enable-metrics"},
		{"ready", "llamacpp", metrics(llamaMetrics), counts(250, 1, 2, 0, 90), ""},
		{
			"no metrics",
			"llamacpp",
			map[string]reply{
				"GET /metrics": says(501,
					`{"error":{"code":501,"message":"This server does not support metrics `+
						`endpoint.","type":"not_supported_error"}}`),
			},
			Progress{},
			"--metrics",
		},
		{"a long first prefill", "tgi", metrics(tgiMetrics), counts(100, 1, 4, 17, 6), ""},
		{"nothing asked yet", "tgi", metrics(""), Progress{}, ""},
		{
			"a backend that counts nothing",
			"tgi",
			metrics("tgi_request_count 9\ntgi_request_success 6\n"),
			Progress{},
			"does not report progress",
		},
		{"none", "ollama", nil, Progress{}, "no engine progress counters"},
		{"none", "torchserve", nil, Progress{}, "no engine progress counters"},
		{"port unknown", "triton", nil, Progress{}, "usually 8002: set the metrics URL"},
		{"port unknown", "mlserver", nil, Progress{}, "usually 8082: set the metrics URL"},
		{"port unknown", "rayserve", nil, Progress{}, "--metrics-export-port"},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			got, err := open(t, c.preset, Config{Target: serve(t, &fake{answers: c.answers})}).Progress(soon(t))
			if got != c.want || (err != nil) != (c.missing != "") {
				t.Errorf("got %+v, %v; want %+v", got, err, c.want)
			}
			if err != nil && (!errors.Is(err, ErrUnsupported) || !strings.Contains(err.Error(), c.missing)) {
				t.Errorf("the error does not say %q: %v", c.missing, err)
			}
		})
	}
}

func TestProgressOnAnotherPort(t *testing.T) {
	page := serve(t, &fake{answers: map[string]reply{"GET /m": ok(`nv_inference_exec_count{model="a",version="1"} 40
nv_inference_request_failure{model="a",reason="OTHER",version="1"} 2
nv_inference_request_success{model="a",version="1"} 38
nv_inference_pending_request_count{model="a",version="1"} 3
model_infer_request_success_total{model="a"} 5.0
rest_server_requests_in_progress{app_name="mlserver",method="POST"} 1.0
ray_serve_deployment_request_counter_total{deployment="a"} 9.0
ray_serve_replica_processing_queries{deployment="a"} 2.0
`)}})
	for name, want := range map[string]Progress{
		"triton":   {Steps: 40, Queued: 3, Completed: 38, Hidden: true},
		"mlserver": {Steps: 5, Running: 1, Completed: 5, Hidden: true},
		"rayserve": {Steps: 9, Completed: 9, Running: 2, Aside: true},
	} {
		got, err := open(t, name, Config{Target: "http://127.0.0.1:1", Metrics: page + "/m"}).Progress(soon(t))
		if err != nil || got != want {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, want)
		}
	}
	s := open(t, "triton", Config{Target: "http://127.0.0.1:8000"}).(*triton)
	if page, err := s.client.besides(s.lacks, 8000, 8002); err != nil || page != "http://127.0.0.1:8002/metrics" {
		t.Errorf("got %s, %v", page, err)
	}
}

// A hung engine that answers for its counters itself must look like one whose counters stand still.
func TestProgressOfHungEngine(t *testing.T) { synctest.Test(t, progressOfHungEngine) }

func progressOfHungEngine(t *testing.T) {
	t.Helper()
	f := &fake{answers: kept(llamaFake, map[string]reply{"GET /metrics": ok(llamaMetrics)})}
	s := offline(t, "llamacpp", f)
	if _, err := s.Progress(soon(t)); err != nil {
		t.Fatal(err)
	}
	f.mu.Lock()
	f.answers["GET /metrics"] = hangs
	f.mu.Unlock()
	if got, err := s.Progress(briefly(t)); err != nil || got.Steps != 250 || got.Running == 0 || !got.Hidden {
		t.Errorf("engine hangs: got %+v, %v", got, err)
	}
	f.mu.Lock()
	f.answers["GET /health"] = hangs
	f.mu.Unlock()
	if got, err := s.Progress(briefly(t)); err == nil {
		t.Errorf("all hangs: got %+v", got)
	}
	// vLLM's gauges leave out a request that hangs in its first step.
	idle := "vllm:iteration_tokens_total_count 9\nvllm:num_requests_running 0\nvllm:num_requests_waiting 0\n"
	for answer, want := range map[string]uint32{"hangs": 1, "sleeps": 0, "has no development mode": 0} {
		f = &fake{answers: map[string]reply{"GET /metrics": ok(idle), "GET /is_sleeping": map[string]reply{
			"hangs": hangs, "sleeps": ok(`{"is_sleeping":true}`), "has no development mode": fastAPI,
		}[answer]}}
		got, err := offline(t, "vllm", f).Progress(briefly(t))
		if err != nil || got != (Progress{Steps: 9, Running: want, InStep: want > 0}) {
			t.Errorf("vllm %s: got %+v, %v; want %d running", answer, got, err, want)
		}
	}
	f = &fake{answers: map[string]reply{"GET /metrics": ok("sglang:num_running_reqs 0\n"), "GET /v1/loads": hangs}}
	s = offline(t, "sglang", f)
	scheduler := func(answer reply, want uint32) {
		t.Helper()
		f.mu.Lock()
		f.answers["GET /v1/loads"] = answer
		f.mu.Unlock()
		if got, err := s.Progress(briefly(t)); err != nil || got.Running != want || got.InStep != answer.hang {
			t.Errorf("got %+v, %v; want %d running", got, err, want)
		}
	}
	scheduler(hangs, 1)
	scheduler(ok(`{"loads":[{"num_running_reqs":4,"num_waiting_reqs":0}]}`), 4)
	scheduler(hangs, 4)
}

func TestCanary(t *testing.T) {
	metadata := ok(
		`{"name":"resnet","versions":["2"],"platform":"onnx","inputs":[{"name":"x","datatype":"FP32","shape":[-1,2]},{"name":"s","datatype":"BYTES","shape":[1]}]}`,
	)
	decoupled := says(501, `{"error":"HTTP end point doesn't support models with decoupled transaction policy"}`)
	for _, c := range []struct {
		name, preset, model string
		answers             map[string]reply
		request, body       string
		err                 error
	}{
		{
			"token",
			"vllm",
			"",
			kept(vllmFake, map[string]reply{"POST /v1/completions": ok(`{}`)}),
			"POST /v1/completions",
			`{"max_tokens":1,"model":"llama","prompt":"a","temperature":0}`,
			nil,
		},
		{
			"embeddings",
			"vllm",
			"e",
			map[string]reply{"POST /v1/embeddings": ok(`{}`)},
			"POST /v1/embeddings",
			`{"input":"a","model":"e"}`,
			nil,
		},
		{
			"engine error",
			"vllm",
			"m",
			map[string]reply{
				"POST /v1/completions": says(500,
					`{"error":{"message":"EngineCore encountered an issue.","type":"InternalServerError","code":500}}`),
			},
			"POST /v1/completions",
			"",
			hastate.ErrPrecondition,
		},
		{
			"only hears",
			"vllm",
			"",
			kept(vllmFake, map[string]reply{
				"POST /v1/completions": says(400,
					`{"error":{"message":"The model does not support Completions API","code":400}}`),
			}),
			"POST /v1/embeddings",
			"",
			ErrUnsupported,
		},
		{
			"not that model",
			"vllm",
			"other",
			kept(vllmFake, map[string]reply{"POST /v1/completions": not(404)}),
			"POST /v1/completions",
			"",
			ErrUnsupported,
		},
		{
			"saturated",
			"tgi",
			"",
			map[string]reply{"POST /generate": says(429, `{"error":"Model is overloaded","error_type":"overloaded"}`)},
			"POST /generate",
			"",
			ErrBusy,
		},
		{"token", "sglang", "", map[string]reply{"POST /generate": ok(`{}`)}, "POST /generate", "", nil},
		{
			"no generation",
			"sglang",
			"",
			map[string]reply{"POST /generate": not(400), "GET /health_generate": ok("")},
			"GET /health_generate",
			"",
			nil,
		},
		{
			"keeps the context",
			"ollama",
			"",
			kept(ollamaFake, map[string]reply{"POST /api/generate": ok(`{"done":true}`)}),
			"POST /api/generate",
			`{"model":"qwen2.5:0.5b","options":{"num_ctx":4096,"num_predict":1,"temperature":0},"prompt":"a","raw":true,"stream":false}`,
			nil,
		},
		{
			"saturated",
			"ollama",
			"",
			kept(ollamaFake, map[string]reply{
				"POST /api/generate": says(503,
					`{"error":"server busy, please try again.  maximum pending requests exceeded"}`),
			}),
			"POST /api/generate",
			"",
			ErrBusy,
		},
		{
			"router, loaded only",
			"llamacpp",
			"",
			kept(llamaFake, map[string]reply{
				"GET /models": ok(
					`{"data":[{"id":"a","status":{"value":"unloaded"}},{"id":"b","status":{"value":"loaded"}}]}`,
				),
				"POST /v1/completions": ok(`{}`),
			}),
			"POST /v1/completions",
			`{"max_tokens":1,"model":"b","prompt":"a","temperature":0}`,
			nil,
		},
		{
			"zeros",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/models/resnet":        metadata,
				"POST /v2/models/resnet/infer": ok(`{}`),
			}),
			"POST /v2/models/resnet/infer",
			`{"inputs":[{"name":"x","datatype":"FP32","shape":[1,2],"data":[0,0]},{"name":"s","datatype":"BYTES","shape":[1],"data":[""]}]}`,
			nil,
		},
		{
			"answers in pieces",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/models/resnet":           metadata,
				"POST /v2/models/resnet/infer":    decoupled,
				"POST /v2/models/resnet/generate": ok(`{}`),
			}),
			"POST /v2/models/resnet/generate",
			`{"parameters":{"max_tokens":1},"text_input":"a"}`,
			nil,
		},
		{
			"answers in pieces, and not to text",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/models/resnet":           metadata,
				"POST /v2/models/resnet/infer":    decoupled,
				"POST /v2/models/resnet/generate": says(400, `{"error":"expected 2 inputs"}`),
			}),
			"POST /v2/models/resnet/generate",
			"",
			ErrUnsupported,
		},
		{
			"answers in pieces, and is broken",
			"triton",
			"",
			kept(tritonFake, map[string]reply{
				"GET /v2/models/resnet":           metadata,
				"POST /v2/models/resnet/infer":    decoupled,
				"POST /v2/models/resnet/generate": says(500, `{"error":"CUDA error"}`),
			}),
			"POST /v2/models/resnet/generate",
			"",
			hastate.ErrPrecondition,
		},
		{
			"too large",
			"triton",
			"resnet",
			map[string]reply{
				"GET /v2/models/resnet": ok(
					`{"inputs":[{"name":"x","datatype":"FP32","shape":[4294967296,4294967296]}]}`,
				),
			},
			"GET /v2/models/resnet",
			"",
			ErrUnsupported,
		},
		{
			"no inputs",
			"mlserver",
			"iris",
			map[string]reply{"GET /v2/models/iris": ok(`{"name":"iris","versions":[],"platform":"","inputs":[]}`)},
			"GET /v2/models/iris",
			"",
			ErrUnsupported,
		},
		{"none", "torchserve", "", nil, "", "", ErrUnsupported},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			f := &fake{answers: c.answers}
			err := open(t, c.preset, Config{Target: serve(t, f), Model: c.model}).Canary(soon(t))
			if !errors.Is(err, c.err) {
				t.Errorf("got %v, want %v", err, c.err)
			}
			if c.request != "" && !f.got(c.request) {
				t.Errorf("it was not asked %s but %v", c.request, f.asked)
			}
			if c.body != "" && f.body(c.request) != c.body {
				t.Errorf("it was asked %s\nwant %s", f.body(c.request), c.body)
			}
		})
	}
}

// A request would end an SGLang engine whose memory was released, of which nothing tells: only the
// server's own check is safe.
func TestNudge(t *testing.T) {
	for name, answers := range map[string]map[string]reply{
		"GET /health_generate": {"GET /health_generate": ok("")},
		"POST /generate":       {"POST /generate": ok(`{}`)},
	} {
		f := &fake{answers: answers}
		s := open(t, map[string]string{
			"GET /health_generate": "sglang",
			"POST /generate":       "tgi",
		}[name], Config{Target: serve(t, f)})
		if err := Nudge(soon(t), s); err != nil || len(f.asked) != 1 || f.asked[0] != name {
			t.Errorf("it was asked %v, %v; want %s", f.asked, err, name)
		}
	}
	s := open(t, "sglang", Config{Target: serve(t, &fake{answers: map[string]reply{"GET /health_generate": not(503)}})})
	if err := Nudge(soon(t), s); !errors.Is(err, hastate.ErrPrecondition) {
		t.Errorf("it has checked itself in vain: %v", err)
	}
}

// An engine that has fallen asleep since the last probe would not survive a canary.
func TestCanaryOfSleepingEngine(t *testing.T) {
	f := &fake{
		answers: kept(vllmFake, map[string]reply{
			"GET /is_sleeping":     ok(`{"is_sleeping":true}`),
			"POST /v1/completions": ok(`{}`),
		}),
	}
	err := open(t, "vllm", Config{Target: serve(t, f)}).Canary(soon(t))
	if !errors.Is(err, hastate.ErrPrecondition) || f.got("POST /v1/completions") {
		t.Errorf("got %v after %v", err, f.asked)
	}
}

func TestLoad(t *testing.T) {
	digest := "sha256:a8b0c51577010a279d933d14c2a8ab4b268079d44c5c8830c0a93900f1827c67"
	generates := kept(ollamaFake, map[string]reply{"POST /api/generate": ok(`{"done":true,"done_reason":"load"}`)})
	loads := kept(tritonFake, map[string]reply{
		"POST /v2/repository/models/resnet/load": ok(""),
		"GET /v2/models/resnet/ready":            ok(""),
	})
	for _, c := range []struct {
		name, preset string
		answers      map[string]reply
		model        *pb.ModelRef
		err          error
		text         string
	}{
		{"pins it", "ollama", generates, &pb.ModelRef{Name: "qwen2.5", Version: "0.5b", Digest: digest}, nil, ""},
		{
			"another digest",
			"ollama",
			generates,
			&pb.ModelRef{Name: "qwen2.5:0.5b", Digest: "sha256:00"},
			hastate.ErrPrecondition,
			"has digest " + digest,
		},
		{
			"unknown",
			"ollama",
			map[string]reply{"POST /api/generate": says(404, `{"error":"model 'x:latest' not found"}`)},
			&pb.ModelRef{Name: "x"},
			hastate.ErrPrecondition,
			"ollama pull",
		},
		{"loads", "triton", loads, &pb.ModelRef{Name: "resnet", Version: "2"}, nil, ""},
		{"loads, registered by name", "triton", loads, &pb.ModelRef{Name: "resnet", Version: "v7"}, nil, ""},
		{
			"another version",
			"triton",
			loads,
			&pb.ModelRef{Name: "resnet", Version: "3"},
			hastate.ErrPrecondition,
			"version_policy",
		},
		{
			"not explicit",
			"triton",
			kept(tritonFake, map[string]reply{
				"POST /v2/repository/models/resnet/load": says(503,
					`{"error":"explicit model load / unload is not allowed if polling is enabled"}`),
			}),
			&pb.ModelRef{Name: "resnet"},
			ErrUnsupported,
			"--model-control-mode=explicit",
		},
		{"no repository", "oip", nil, &pb.ModelRef{Name: "resnet"}, ErrUnsupported, "no repository extension"},
		{"is served", "vllm", vllmFake, &pb.ModelRef{Name: "llama"}, nil, ""},
		{"is not served", "vllm", vllmFake, &pb.ModelRef{Name: "qwen"}, ErrUnsupported, "serves llama"},
		{"is not served", "llamacpp", llamaFake, &pb.ModelRef{Name: "qwen"}, ErrUnsupported, "serves llama"},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			err := open(t, c.preset, Config{Target: serve(t, &fake{answers: c.answers})}).Load(soon(t), c.model)
			if !errors.Is(err, c.err) || err != nil && !strings.Contains(err.Error(), c.text) {
				t.Errorf("got %v, want %v with %q", err, c.err, c.text)
			}
		})
	}
}

// A router has loaded a model when it says so, not when it has been told to.
func TestLoadWaits(t *testing.T) {
	f := &fake{
		answers: map[string]reply{
			"POST /models/load":   ok(`{"success":true}`),
			"POST /models/unload": ok(`{"success":true}`),
		},
	}
	status, probes := "unloaded", 0
	f.on = func(request string) {
		switch {
		case strings.HasPrefix(request, "POST"):
			status, probes = map[string]string{"unloaded": "loading", "loaded": "unloading"}[status], 0
		case probes == 2:
			status = map[string]string{"loading": "loaded", "unloading": "unloaded"}[status]
		}
		probes++
		f.answers["GET /models"] = ok(fmt.Sprintf(`{"data":[{"id":"a","status":{"value":%q}}]}`, status))
	}
	s := open(t, "llamacpp", Config{Target: serve(t, f)})
	for _, c := range []struct {
		call func() error
		want string
	}{
		{func() error { return s.Load(soon(t), &pb.ModelRef{Name: "a"}) }, "loaded"},
		{func() error { return s.Unload(soon(t), &pb.ModelRef{Name: "a"}) }, "unloaded"},
	} {
		if err := c.call(); err != nil || status != c.want {
			t.Errorf("got %s, %v; want %s", status, err, c.want)
		}
	}
}

// The model that was loaded last counts, also if the one before stays in memory and is listed
// first.
func TestOllama_LoadedBeside(t *testing.T) {
	f := &fake{answers: map[string]reply{
		"GET /api/ps":        ok(`{"models":[{"name":"m:1","digest":"aa"},{"name":"m:2","digest":"bb"}]}`),
		"POST /api/generate": ok(`{"done":true}`),
	}}
	s := open(t, "ollama", Config{Target: serve(t, f), Model: "m:1"})
	if l := s.Probe(soon(t)); l.Models[0].GetVersion() != "1" {
		t.Errorf("%v", l)
	}
	if err := s.Load(soon(t), &pb.ModelRef{Name: "m", Version: "2", Digest: "sha256:bb"}); err != nil {
		t.Fatal(err)
	}
	if l := s.Probe(soon(t)); l.Models[0].GetVersion() != "2" || len(l.Models) != 2 {
		t.Errorf("%v", l)
	}
	if err := s.Canary(soon(t)); err != nil || !strings.Contains(f.bodies["POST /api/generate"], `"m:2"`) {
		t.Errorf("the canary asks %s: %v", f.bodies["POST /api/generate"], err)
	}
}
