// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for Hugging Face's Text Generation Inference.
//
// Written against the sources of release 3 (in maintenance mode) of
// huggingface/text-generation-inference: router/src/server.rs, backends/v3/src.
//
// Its traps:
//   - /health runs a token when nothing was generated lately, through the same queue as requests: a
//     full queue has made it 503, and restarts have made that worse. The counters tell whether it
//     works.
//   - Of several shards only the last one's health counts.
//   - tgi_batch_current_size is set after the first prefill: a long one looks like idleness.
//     Batches that have begun and not ended are counted as running, too.
//   - Only the usual backend counts batches: that for TensorRT-LLM shows no work at all.
//   - The port opens when the model is loaded. Before that connections are refused.
//   - It has no call that ends its work. SIGTERM waits for it, up to 90 s.
var _ = register(&Preset{
	Name:     "tgi",
	About:    "Hugging Face's Text Generation Inference",
	Versions: "3",
	Source:   "sources of huggingface/text-generation-inference",
	Port:     3000,
	Probe:    "GET /health; GET /info",
	Progress: "tgi_batch_inference_success, tgi_batch_inference_count, tgi_batch_current_size, " +
		"tgi_queue_size and tgi_request_count, _success and _failure of GET /metrics",
	Canary:  "one token from POST /generate",
	Load:    "only the model that the server was started with",
	Silence: "only if the server is idle and a canary succeeds",
	Traps: []string{
		"/health can return 503 when the queue is full: that does not call for a restart.",
		"With several shards, only the health of the last one is reported.",
		"The TensorRT-LLM backend does not report progress: " +
			"only blind canaries detect a hang (--instance-canary-blind).",
		"Connections are refused until the model is loaded.",
		"The server has no API to abort requests.",
	},
	signs: []sign{{"/info", hasFields("model_id", "max_concurrent_requests")}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &tgi{lacks: "TGI", client: c}, err
	},
})

type tgi struct {
	lacks
	*client
	record
}

func (s *tgi) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.settle(s.probe(ctx))
}

func (s *tgi) probe(ctx context.Context) Probe {
	health, err := s.get(ctx, "/health")
	switch {
	case err != nil:
		return lost(err)
	case health.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s", health)
	case !health.ok():
		return s.strange(ctx, "tgi", health)
	}
	info, err := s.get(ctx, "/info")
	if err != nil || !info.ok() && !info.missing() {
		return s.withoutModelList(info)
	}
	var model struct {
		ID  string  `json:"model_id"`
		SHA *string `json:"model_sha"`
	}
	if !info.ok() || info.read(&model) != nil || model.ID == "" {
		return s.strange(ctx, "tgi", info)
	}
	ref := &pb.ModelRef{Name: model.ID}
	if model.SHA != nil {
		ref.Version = *model.SHA // a commit of the model's repository, no digest of the weights
	}
	return seen(pb.InstanceState_INSTANCE_STATE_READY, []*pb.ModelRef{ref}, "%s", health)
}

func (s *tgi) Progress(ctx context.Context) (Progress, error) {
	found, refusal, err := s.metrics(ctx, s.base+"/metrics",
		"tgi_batch_inference_success", "tgi_batch_inference_failure", "tgi_batch_inference_count",
		"tgi_batch_current_size", "tgi_queue_size",
		"tgi_request_count", "tgi_request_success", "tgi_request_failure")
	if err != nil {
		return Progress{}, err
	}
	if refusal != nil {
		return Progress{}, s.noMetrics(refusal, "set the metrics URL")
	}
	if !found[2].found && found[6].count() > 0 { // else a busy engine would look like an idle one
		return Progress{}, s.no(
			"has completed requests but has no metric tgi_batch_inference_count: its backend does not report progress",
		)
	}
	// Before the first request there are none of them.
	ended := found[0].count() + found[1].count()
	begun := found[2].count()
	return Progress{
		Steps:   ended,
		Running: max(found[3].count32(), uint32(min(begun-min(ended, begun), 1))),
		Queued:  found[4].count32(),
		// A request whose client has gone is a failure, too.
		Turnover:  found[5].count() + found[6].count() + found[7].count(),
		Completed: found[6].count(),
	}, nil
}

func (s *tgi) Canary(ctx context.Context) error {
	return canaryResult(s.post(ctx, "/generate", map[string]any{
		"inputs":     "a",
		"parameters": map[string]any{"max_new_tokens": 1},
	}))
}

func (s *tgi) Load(ctx context.Context, model *pb.ModelRef) error {
	return s.serves(ctx, s.lacks, "tgi", model)
}

func (s *tgi) Silence(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if err := s.idle(ctx, s.Progress); err != nil {
		return err
	}
	// The counters are the router's, not those of an engine that hangs: it would stay a standby
	// that cannot serve.
	if err := s.Canary(ctx); err != nil && !errors.Is(err, ErrUnsupported) {
		return fmt.Errorf("%w (the server reports no requests, but a canary failed: %w)", s.lacks.Silence(ctx), err)
	}
	return nil
}
