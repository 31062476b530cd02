// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"net/http"
	"time"
)

// Text Generation Inference, as of 3.x.
//
// Verified in its source: /health asks the shards, which answer between two steps, so that it is
// slow in a long prefill and silent when the engine hangs; 503 when a shard is gone. A request too
// many is refused with
// 429. The router listens when the shards are ready. SIGTERM lets requests finish, and the launcher
// kills after 90 s. /info has the commit of the model. Answers are greedy unless do_sample is set.
//
// Reported: probes fail when the queue is full (#3241).
var tgi = dialect{
	ports:   map[string]func(*Engine) http.Handler{apiPort: routeTGI},
	metrics: "/metrics", fail: failTGI, one: true, grace: 90 * time.Second, queue: 128,
}

func failTGI(w http.ResponseWriter, err error) {
	code := http.StatusFailedDependency
	text := "Request failed during generation: " + err.Error()
	kind := "generation"
	switch {
	case errors.Is(err, errFull):
		code = http.StatusTooManyRequests
		text = "Model is overloaded"
		kind = "overloaded"
	case errors.Is(err, errRequest):
		code = http.StatusUnprocessableEntity
		text = "Input validation error: " + err.Error()
		kind = "validation"
	}
	writeJSON(w, code, object{"error": text, "error_type": kind})
}

func routeTGI(e *Engine) http.Handler {
	mux := http.NewServeMux()
	e.routeOpenAI(mux)
	health := func(w http.ResponseWriter, r *http.Request) {
		if !e.Fault().Dead && e.core.sync(r.Context()) != nil {
			return
		}
		if e.Fault().Dead {
			writeJSON(w, http.StatusServiceUnavailable, object{"error": "unhealthy", "error_type": "healthcheck"})
		}
	}
	mux.HandleFunc("GET /health", health)
	mux.HandleFunc("GET /ping", health)
	mux.HandleFunc("GET /info", func(w http.ResponseWriter, _ *http.Request) {
		m := e.current()
		writeJSON(w, http.StatusOK, object{
			"model_id":                m.name,
			"model_sha":               m.digest,
			"version":                 "3.3.0",
			"max_concurrent_requests": e.cfg.Queue,
			"router":                  "text-generation-router",
		})
	})
	mux.HandleFunc("POST /generate", e.serveGenerateTGI)
	mux.HandleFunc("POST /generate_stream", e.serveGenerateTGI)
	mux.HandleFunc("GET /metrics", e.metricsPage(func(p *page, t tally) {
		p.family("tgi_batch_inference_count", "counter", "Inference calls per method")
		p.sample("tgi_batch_inference_count", `method="prefill"`, t.Prefills)
		p.sample("tgi_batch_inference_count", `method="decode"`, t.Decodes)
		p.family("tgi_batch_inference_success", "counter", "Inference successes per method")
		p.sample("tgi_batch_inference_success", `method="prefill"`, t.Prefills)
		p.sample("tgi_batch_inference_success", `method="decode"`, t.Decodes)
		p.one("tgi_batch_current_size", "gauge", "Current batch size", t.Running)
		p.one("tgi_queue_size", "gauge", "Current queue size", t.Waiting)
		p.one("tgi_request_count", "counter", "Total number of requests", t.Finished+t.Failed)
		p.one("tgi_request_success", "counter", "Number of successful requests", t.Finished)
	}))
	return mux
}

func (e *Engine) serveGenerateTGI(w http.ResponseWriter, r *http.Request) {
	var c struct {
		Inputs     string `json:"inputs"`
		Parameters struct {
			New         int      `json:"max_new_tokens"`
			Sample      bool     `json:"do_sample"`
			Temperature *float64 `json:"temperature"`
			Seed        *uint64  `json:"seed"`
			Details     bool     `json:"details"`
		} `json:"parameters"`
	}
	if err := readJSON(w, r, &c, false); err != nil {
		failTGI(w, err)
		return
	}
	q := question{
		before:      c.Inputs,
		limit:       c.Parameters.New,
		seed:        c.Parameters.Seed,
		temperature: c.Parameters.Temperature,
	}
	if q.limit == 0 {
		q.limit = 100
	}
	if !c.Parameters.Sample && q.temperature == nil {
		q.temperature = new(float64)
	}
	a, err := e.ask(r, q)
	if err != nil {
		failTGI(w, err)
		return
	}
	defer func() { a.close(err) }()
	if r.URL.Path == "/generate" {
		var text string
		if text, err = a.whole(r.Context()); err != nil {
			failTGI(w, err)
			return
		}
		reply := object{"generated_text": text}
		if c.Parameters.Details {
			reply["details"] = object{"finish_reason": a.reason, "generated_tokens": a.sent, "seed": c.Parameters.Seed}
		}
		writeJSON(w, http.StatusOK, reply)
		return
	}
	// The last event has the text as a whole, and there is no [DONE].
	out := events(w)
	all := ""
	out.before = "data:"
	err = a.each(r.Context(), func(token string) error {
		all += token
		o := object{
			"index":          a.sent,
			"token":          object{"id": len(token), "text": token, "logprob": -0.1, "special": false},
			"generated_text": nil,
			"details":        nil,
		}
		if a.sent == len(a.text) {
			o["generated_text"] = all
			o["details"] = object{"finish_reason": a.reason, "generated_tokens": a.sent}
		}
		return out.json(o)
	})
}
