// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"net/http"
	"sync/atomic"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for NVIDIA's Triton Inference Server: the Open Inference Protocol with counters of
// its own.
//
// Written against the sources of 2026 (releases 25 and 26) of triton-inference-server/server
// (http_server.cc, its guide to metrics) and core (server.cc, model_repository_manager).
//
// Its traps:
//   - It has stayed ready after an error of the accelerator; newer releases look at the backends,
//     too.
//   - There is no gauge of requests that run, only of those that wait: one that hangs alone is
//     found by the canary, or when another waits behind it.
//   - nv_inference_exec_count counts batches that have ended. A backend that streams long answers
//     stands still meanwhile.
//   - nv_inference_request_failure also counts requests whose clients have given up, such as
//     canaries of an engine that hangs: it is no sign of life.
//   - A load reaches this server only, and a restarted one has forgotten it: the cluster tells it
//     again.
//   - Which versions a load brings is up to version_policy, not to the call.
//   - Unloading waits for the requests of the model; no call ends them.
//   - Models that answer in pieces ("decoupled"), as all of the vLLM backend do, refuse infer with 501.
//     Their canary is one token from the generate extension.
//   - After SIGTERM it closes each new connection at once, and serves the open ones as if nothing
//     had happened. It waits for those to close, up to --exit-timeout-secs. So each health check
//     has a connection of its own.
//   - Connections are refused until the models of the start are loaded.
var _ = register(&Preset{
	Name:     "triton",
	About:    "NVIDIA's Triton Inference Server",
	Versions: "25 and 26",
	Source:   "sources of triton-inference-server",
	Port:     8000,
	Probe: "GET /v2/health/live: 503 or a closed connection while it stops; GET /v2/health/ready; " +
		"POST /v2/repository/index, every 30 s or when readiness changes",
	Progress: "nv_inference_exec_count, " +
		"nv_inference_request_success and nv_inference_pending_request_count of port 8002",
	Canary: oipPreset.Canary,
	Load:   "POST /v2/repository/models/{model}/load and unload",
	Settings: []Setting{
		{"--model-control-mode=explicit", "loading and unloading models"},
		{"--allow-metrics=true (the default)", "hang detection"},
	},
	Traps: []string{
		"No gauge counts running requests: only the canary detects a single hung request.",
		"Batches are counted on completion: set --instance-stall-prefill above the duration of the longest response.",
		"A load reaches one server only, and does not survive a restart.",
		"version_policy in the model's configuration decides which versions are loaded.",
		"If no model is configured for the instance, all models must load before the server first becomes ready.",
		zerosTrap,
	},
	signs: []sign{{"/v2", oipServerNamed("triton")}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		if err != nil {
			return nil, err
		}
		c.http.Transport.(*http.Transport).DisableKeepAlives = true
		return &triton{oip: newOIP("Triton", "triton", c), client: c}, nil
	},
})

type triton struct {
	*oip
	client *client
	// responded is set once this process has responded. hangups counts the health checks since then
	// that it closed.
	responded atomic.Bool
	hangups   atomic.Int32
}

// Probe takes two closed connections in a row for a shutdown.
func (s *triton) Probe(ctx context.Context) Probe {
	l := s.oip.Probe(ctx)
	switch {
	case !l.hungUp:
		s.hangups.Store(0)
		if l.Reach != Silent {
			s.responded.Store(l.Reach == Answered)
		}
	case s.responded.Load() && s.hangups.Add(1) >= 2:
		return seen(pb.InstanceState_INSTANCE_STATE_DRAINING, nil, "the server closes new connections: shutting down")
	}
	return l
}

func (s *triton) Progress(ctx context.Context) (Progress, error) {
	page, err := s.client.besides(s.lacks, 8000, 8002)
	if err != nil {
		return Progress{}, err
	}
	found, refusal, err := s.client.metrics(
		ctx,
		page,
		"nv_inference_exec_count",
		"nv_inference_pending_request_count",
		"nv_inference_request_success",
	)
	if err != nil {
		return Progress{}, err
	}
	if refusal != nil {
		return Progress{}, s.noMetrics(refusal, "start it with --allow-metrics=true")
	}
	// Before a model is loaded there are none of them. A step is the end of requests here: that
	// others take their place would say nothing more.
	steps := found[0]
	if !steps.found {
		steps = found[2]
	}
	return Progress{Steps: steps.count(), Queued: found[1].count32(), Completed: found[2].count(), Hidden: true}, nil
}
