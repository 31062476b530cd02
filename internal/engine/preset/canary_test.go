// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var (
	noLogits = says(500,
		`{"error":{"code":500,"message":"the current context does not logits computation. `+
			`skipping","type":"server_error"}}`)
	noGenerate  = says(400, `{"error":"\"qwen2.5:0.5b\" does not support generate"}`)
	restricted  = says(403, `{"error":"This API is restricted, expecting header 'admin-key'"}`)
	vllmScaling = says(503, `{"error":"The model is currently scaling. Please try again later."}`)
)

// count returns how often a request was received.
func (f *fake) count(request string) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(f.asked), func(r string) bool { return r != request }))
}

// change replaces some responses.
func (f *fake) change(answers map[string]reply) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.answers = kept(f.answers, answers)
}

func TestCanary_Outcomes(t *testing.T) {
	type replies = map[string]reply
	const completions, infer = "POST /v1/completions", "POST /v2/models/resnet/infer"
	triton := kept(tritonFake, replies{
		"GET /v2/models/resnet": ok(`{"inputs":[{"name":"x","datatype":"FP32","shape":[1]}]}`),
	})
	broken := hastate.ErrPrecondition
	for _, c := range []struct {
		name, preset string
		base, more   replies
		want         error
	}{
		{
			"encoder",
			"llamacpp",
			llamaFake,
			replies{completions: noLogits, "POST /v1/chat/completions": not(500), "POST /v1/embeddings": ok(`{}`)},
			nil,
		},
		{"encoder", "openai", llamaFake, replies{completions: noLogits, "POST /v1/embeddings": ok(`{}`)}, nil},
		{
			"broken encoder",
			"llamacpp",
			llamaFake,
			replies{completions: noLogits, "POST /v1/embeddings": not(500)},
			broken,
		},
		{
			"broken decoder",
			"llamacpp",
			llamaFake,
			replies{completions: not(500), "POST /v1/embeddings": ok(`{}`)},
			broken,
		},
		{"no model list", "llamacpp", llamaFake, replies{"GET /models": not(500), completions: ok(`{}`)}, nil},
		{"reranker", "vllm", vllmFake, replies{"POST /v1/rerank": ok(`{}`)}, nil},
		{"error in a 200", "vllm", vllmFake, replies{completions: ok(`{"error":{"code":400}}`)}, ErrUnsupported},
		{"audio", "vllm", vllmFake, nil, ErrUnsupported},
		{"no model list", "vllm", vllmFake, replies{"GET /v1/models": not(403), completions: ok(`{}`)}, nil},
		{"scaling", "vllm", vllmFake, replies{"GET /v1/models": vllmScaling, completions: vllmScaling}, ErrBusy},
		{"proxy timeout", "openai", vllmFake, replies{completions: not(504)}, context.DeadlineExceeded},
		{
			"embedding",
			"ollama",
			ollamaFake,
			replies{"POST /api/generate": noGenerate, "POST /api/embed": ok(`{}`)},
			nil,
		},
		{
			"neither",
			"ollama",
			ollamaFake,
			replies{"POST /api/generate": noGenerate, "POST /api/embed": not(501)},
			ErrUnsupported,
		},
		{
			"embedding",
			"sglang",
			sglangFake,
			replies{
				"GET /model_info":      ok(`{"is_generation":false}`),
				"POST /generate":       not(500),
				"GET /health_generate": ok(""),
			},
			nil,
		},
		{
			"own timeout",
			"sglang",
			sglangFake,
			replies{"POST /generate": not(400), "GET /health_generate": not(503)},
			context.DeadlineExceeded,
		},
		{"validation", "tgi", tgiFake, replies{"POST /generate": not(422)}, ErrUnsupported},
		{"generation failed", "tgi", tgiFake, replies{"POST /generate": not(424)}, broken},
		{
			"stateful",
			"triton",
			triton,
			replies{infer: says(400, `{"error":"must specify a non-zero or non-empty correlation ID"}`)},
			ErrUnsupported,
		},
		{"full queue", "triton", triton, replies{infer: says(503, `{"error":"Exceeds maximum queue size"}`)}, ErrBusy},
		{"restricted metadata", "triton", triton, replies{"GET /v2/models/resnet": restricted}, ErrUnsupported},
		{"restricted index", "triton", triton, replies{"POST /v2/repository/index": restricted}, ErrUnsupported},
		{"broken", "triton", triton, replies{infer: not(500)}, broken},
		{"validation", "mlserver", triton, replies{infer: not(422)}, ErrUnsupported},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			s := open(t, c.preset, Config{Target: serve(t, &fake{answers: kept(c.base, c.more)})})
			s.Probe(soon(t))
			if err := s.Canary(soon(t)); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

func TestCanary_GRPCOutcomes(t *testing.T) {
	for code, want := range map[codes.Code]error{
		codes.InvalidArgument: ErrUnsupported, codes.ResourceExhausted: ErrBusy, codes.Unauthenticated: ErrKey,
		codes.DeadlineExceeded: context.DeadlineExceeded, codes.Internal: nil,
	} {
		got := grpcCanaryResult(status.Error(code, "no"))
		for _, kind := range []error{ErrUnsupported, ErrBusy, ErrKey, context.DeadlineExceeded} {
			if got == nil || errors.Is(got, kind) != errors.Is(want, kind) {
				t.Errorf("%v: got %v, want %v", code, got, want)
			}
		}
	}
}

func TestCanary_RemembersRoute(t *testing.T) {
	f := &fake{
		answers: kept(llamaFake, map[string]reply{"POST /v1/completions": noLogits, "POST /v1/embeddings": ok(`{}`)}),
	}
	s := open(t, "llamacpp", Config{Target: serve(t, f)})
	for range 3 {
		if err := s.Canary(soon(t)); err != nil {
			t.Fatal(err)
		}
	}
	if n := f.count("POST /v1/completions"); n != 1 {
		t.Errorf("%d completion requests to an encoder, want 1", n)
	}
	// The server now has another kind of model under the same name.
	f.change(map[string]reply{"POST /v1/completions": ok(`{}`), "POST /v1/embeddings": not(501)})
	if err := s.Canary(soon(t)); err != nil {
		t.Error(err)
	}
}

func TestOllama_LoadsEmbeddingModel(t *testing.T) {
	f := &fake{
		answers: kept(ollamaFake, map[string]reply{"POST /api/generate": noGenerate, "POST /api/embed": ok(`{}`)}),
	}
	err := open(t, "ollama", Config{Target: serve(t, f)}).Load(soon(t), &pb.ModelRef{Name: "qwen2.5:0.5b"})
	if err != nil {
		t.Fatal(err)
	}
	got, want := f.body("POST /api/embed"), `{"keep_alive":-1,"model":"qwen2.5:0.5b"}`
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// A num_ctx that differs from the clients' makes Ollama reload the model.
func TestOllama_CanaryWithCappedContext(t *testing.T) {
	for _, c := range []struct {
		capability    string
		listed, limit int
		sendsContext  bool
	}{
		{"embedding", 512, 512, false},
		{"embedding", 8192, 8192, false},
		{"embedding", 256, 512, true},
		{"completion", 2048, 2048, false},
		{"completion", 32768, 32768, true},
	} {
		f := &fake{answers: map[string]reply{
			"GET /api/ps": ok(fmt.Sprintf(`{"models":[{"name":"m:1","digest":"aa","context_length":%d}]}`,
				c.listed)),
			"POST /api/show": ok(fmt.Sprintf(
				`{"capabilities":[%q],"model_info":{"general.architecture":"x","x.context_length":%d}}`,
				c.capability, c.limit,
			)),
			"POST /api/generate": ok(`{}`),
		}}
		s := open(t, "ollama", Config{Target: serve(t, f)})
		err := errors.Join(s.Canary(soon(t)), s.Canary(soon(t)))
		body := f.body("POST /api/generate")
		if err != nil || strings.Contains(body, "num_ctx") != c.sendsContext || f.count("POST /api/show") != 1 {
			t.Errorf("%+v: sent %s after %d requests for the model's details: %v",
				c, body, f.count("POST /api/show"), err)
		}
	}
}

func TestLoadsOnDemand(t *testing.T) {
	type replies = map[string]reply
	router := replies{"GET /models": ok(`{"data":[{"id":"a","status":{"value":"unloaded"}}]}`)}
	for _, c := range []struct {
		preset  string
		answers replies
		want    bool
	}{
		{"ollama", replies{"GET /api/tags": ok(`{"models":[{"name":"a:1"}]}`)}, true},
		{"ollama", replies{"GET /api/tags": ok(`{"models":[]}`)}, false},
		{"llamacpp", kept(router, replies{"GET /props": ok(`{"models_autoload":true}`)}), true},
		{"llamacpp", kept(router, replies{"GET /props": ok(`{"models_autoload":false}`)}), false},
	} {
		s, is := open(t, c.preset, Config{Target: serve(t, &fake{answers: c.answers})}).(OnDemandLoader)
		if !is || s.LoadsOnDemand(soon(t)) != c.want {
			t.Errorf("%s with %v: want %v", c.preset, c.answers, c.want)
		}
	}
}

func TestProbe_WrongModelName(t *testing.T) {
	for name, answers := range map[string]map[string]reply{
		"ollama": kept(ollamaFake, map[string]reply{"GET /api/tags": ok(`{"models":[{"name":"a:1"}]}`)}),
		"llamacpp": kept(llamaFake, map[string]reply{
			"GET /models": ok(`{"data":[{"id":"a:1","status":{"value":"unloaded"}}]}`),
		}),
	} {
		l := open(t, name, Config{Target: serve(t, &fake{answers: answers}), Model: "b:1"}).Probe(soon(t))
		if !strings.Contains(l.Reason, `--instance-model is "b:1", but the server has a:1`) {
			t.Errorf("%s: %+v", name, l)
		}
	}
}
