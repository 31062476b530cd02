// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// Triton Inference Server, as of 24.x.
//
// Verified in its source and documentation:
//   - Health is the Open Inference Protocol; ready means that the models are loaded, not that they
//     work.
//   - Ports are opened when the models are loaded; it ends if one cannot be.
//   - Counters are on a port of their own (8002). There is none of the engine's steps: what shows
//     progress are requests that end.
//   - Models are loaded by calls only with --model-control-mode=explicit: here the option of that
//     name.
//   - After SIGTERM it is not ready, and answers what runs within --exit-timeout-secs, 30 s.
//   - Models with a decoupled transaction policy, as the vLLM backend makes all of its own, answer
//     generate and are 501 for infer: here the option decoupled.
//
// Reported: it says ready after a CUDA error (triton#3627); a load reaches one server only (#3001).
var triton = dialect{
	ports: map[string]func(*Engine) http.Handler{
		apiPort: routeTriton, metricsPort: metricsOnly((*Engine).pageTriton),
	},
	metrics: "/metrics",
	fail:    failTriton,
	grace:   30 * time.Second,
	open:    true,
	options: []string{"explicit", optionDecoupled},
}

const optionDecoupled = "decoupled"

func failTriton(w http.ResponseWriter, err error) {
	text := err.Error()
	switch {
	case errors.Is(err, errUnknown), errors.Is(err, errLoading):
		text = "Request for unknown model: " + text
	case errors.Is(err, errFull):
		text = "Exceeds maximum queue size"
	case errors.Is(err, errClosing):
		text = "Server is stopping, scheduler for model has stopped accepting new inference requests"
	}
	writeJSON(w, status(err), object{"error": text})
}

func routeTriton(e *Engine) http.Handler {
	mux := http.NewServeMux()
	e.routeOIP(mux, "triton")
	e.routeRepository(mux, e.has("explicit"))
	mux.HandleFunc("POST /v2/models/{model}/generate", e.serveGenerateTriton)
	mux.HandleFunc("POST /v2/models/{model}/generate_stream", e.serveGenerateTriton)
	return mux
}

// serveGenerateTriton is the generate extension, as the vLLM backend has it.
func (e *Engine) serveGenerateTriton(w http.ResponseWriter, r *http.Request) {
	type parameters struct {
		Max         int      `json:"max_tokens"`
		Seed        *uint64  `json:"seed"`
		Temperature *float64 `json:"temperature"`
	}
	var c struct {
		Text string `json:"text_input"`
		parameters
		Parameters parameters `json:"parameters"`
	}
	if err := readJSON(w, r, &c, false); err != nil {
		failTriton(w, err)
		return
	}
	p := c.Parameters
	if p.Max == 0 {
		p = c.parameters
	}
	if p.Max == 0 {
		p.Max = 16
	}
	a, err := e.ask(r, question{
		model:       r.PathValue("model"),
		before:      c.Text,
		limit:       p.Max,
		seed:        p.Seed,
		temperature: p.Temperature,
	})
	if err != nil {
		failTriton(w, err)
		return
	}
	defer func() { a.close(err) }()
	reply := func(text string) object {
		return object{"model_name": a.model, "model_version": "1", "text_output": text}
	}
	if strings.HasSuffix(r.URL.Path, "_stream") {
		out := events(w)
		err = a.each(r.Context(), func(token string) error { return out.json(reply(token)) })
		return
	}
	var text string
	if text, err = a.whole(r.Context()); err != nil {
		failTriton(w, err)
		return
	}
	writeJSON(w, http.StatusOK, reply(text))
}

func (e *Engine) pageTriton(p *page, t tally) {
	p.labels = fmt.Sprintf(`model=%q,version="1"`, e.current().name)
	p.one(
		"nv_inference_request_success",
		"counter",
		"Number of successful inference requests, all batch sizes",
		t.Finished,
	)
	p.family("nv_inference_request_failure", "counter", "Number of failed inference requests, all batch sizes")
	p.sample("nv_inference_request_failure", `reason="CANCELED"`, t.Aborted)
	p.sample("nv_inference_request_failure", `reason="OTHER"`, t.Failed-t.Aborted)
	p.one(
		"nv_inference_count",
		"counter",
		"Number of inferences performed (does not include cached requests)",
		t.Finished,
	)
	p.one(
		"nv_inference_exec_count",
		"counter",
		"Number of model executions performed (does not include cached requests)",
		t.Finished,
	)
	p.one(
		"nv_inference_request_duration_us",
		"counter",
		"Cumulative inference request duration in microseconds (includes cached requests)",
		(t.Prefilling + t.Decoding).Microseconds(),
	)
	p.one(
		"nv_inference_pending_request_count",
		"gauge",
		"Instantaneous number of pending requests awaiting execution per-model.",
		t.Waiting,
	)
}
