// SPDX-License-Identifier: Apache-2.0

package preset

import "context"

// This preset is for Seldon's MLServer: the Open Inference Protocol with counters of its own.
//
// Written against the sources of release 1.7 of SeldonIO/MLServer: mlserver/rest, handlers,
// metrics, settings.py.
//
// Its traps:
//   - Its gauge of running requests has those over HTTP only. What comes over gRPC is counted when
//     it has ended.
//   - Requests are counted when they end: one that takes longer than a prefill may, alone, looks
//     like a hang.
//   - It is ready with no model at all, and a model that it tries to load is not in its list.
//   - With parallel workers a model that hangs blocks its worker while the server answers.
//   - No call ends its work. Unloading does not wait for requests over gRPC.
var _ = register(&Preset{
	Name:     "mlserver",
	About:    "Seldon's MLServer",
	Versions: "1.7",
	Source:   "sources of SeldonIO/MLServer",
	Port:     8080,
	Probe:    "GET /v2/health/live and /v2/health/ready; POST /v2/repository/index",
	Progress: "model_infer_request_success_total, " +
		"model_infer_request_failure_total and rest_server_requests_in_progress of port 8082",
	Canary: "an inference of zeros, in the shape that the model's metadata specifies",
	Load:   "POST /v2/repository/models/{model}/load and unload",
	Settings: []Setting{
		{`inputs in model-settings.json, such as [{"name": "x", "datatype": "FP32", "shape": [-1, 4]}]`, "canaries"},
	},
	Traps: []string{
		"No gauge counts running gRPC requests.",
		"Requests are counted on completion: set --instance-stall-prefill above the duration of the longest request.",
		"The server reports ready even with no model loaded.",
		zerosTrap,
	},
	signs: []sign{{"/v2", oipServerNamed("mlserver")}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &mlserver{oip: newOIP("MLServer", "mlserver", c), client: c}, err
	},
})

type mlserver struct {
	*oip
	client *client
}

func (s *mlserver) Progress(ctx context.Context) (Progress, error) {
	page, err := s.client.besides(s.lacks, 8080, 8082)
	if err != nil {
		return Progress{}, err
	}
	found, refusal, err := s.client.metrics(
		ctx,
		page,
		"model_infer_request_success_total",
		"model_infer_request_failure_total",
		"rest_server_requests_in_progress",
	)
	if err != nil {
		return Progress{}, err
	}
	if refusal != nil {
		return Progress{}, s.noMetrics(refusal, "leave metrics_endpoint as it is in settings.json")
	}
	// Before the first request there are none of them. Those that run are counted for HTTP only.
	return Progress{
		Steps:     found[0].count() + found[1].count(),
		Running:   found[2].count32(),
		Completed: found[0].count(),
		Hidden:    true,
	}, nil
}
