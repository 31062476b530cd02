// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"net/http"
)

// llama.cpp's llama-server, as of late 2025.
//
// Verified in its source and documentation, and with b9222:
//   - It listens at once and answers each call with 503 "Loading model" until the model is there.
//   - /health is 200 from then on, whatever the engine does.
//   - /metrics and /slots are answered by the engine's own loop, between two steps: they are slow
//     in a long prefill and silent when it hangs. /metrics needs --metrics.
//   - tokens_predicted_total grows only when a request ends, n_decode_total with each step.
//   - The queue has no bound.
//   - A request wakes a model that sleeps, one to /metrics or /slots, too.
//   - After SIGTERM it refuses connections. Answers that are under way stand still, and it ends
//     when their clients have gone.
//   - A chat whose last message is the assistant's is gone on with. The answer begins with that
//     message, unless it is streamed.
//
// Reported: generation stops in the middle, /health is 200 and /slots hangs (#27388).
var llamacpp = dialect{
	ports:   map[string]func(*Engine) http.Handler{apiPort: routeLlama},
	metrics: "/metrics",
	fail:    failLlama,
	one:     true,
	wakes:   true,
	early:   true,
	goesOn:  true,
	echoes:  true,
	grace:   patient,
	numb:    true,
	options: []string{"metrics"},
}

func failLlama(w http.ResponseWriter, err error) {
	code := status(err)
	kind := "server_error"
	text := err.Error()
	switch {
	case errors.Is(err, errLoading):
		kind, text = "unavailable_error", "Loading model"
	case errors.Is(err, errRequest):
		kind = "invalid_request_error"
	case errors.Is(err, errOption):
		code = http.StatusNotImplemented
		kind = "not_supported_error"
	}
	writeJSON(w, code, object{"error": object{"code": code, "message": text, "type": kind}})
}

//nolint:staticcheck // its own words
var errOption = errors.New("This server does not support metrics endpoint. Start it with `--metrics`")

func routeLlama(e *Engine) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /v1/models", e.serveModels)
	mux.HandleFunc("GET /models", e.serveModels)
	for _, path := range []string{"/v1/chat/completions", "/chat/completions"} {
		mux.HandleFunc("POST "+path, e.serveChat)
	}
	mux.HandleFunc("POST /v1/completions", e.serveCompletion)
	mux.HandleFunc("POST /apply-template", e.serveApplyTemplate)
	mux.HandleFunc("POST /completion", e.serveCompletionLlama)
	health := func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, http.StatusOK, object{"status": "ok"}) }
	mux.HandleFunc("GET /health", health)
	mux.HandleFunc("GET /v1/health", health)
	mux.HandleFunc("GET /props", func(w http.ResponseWriter, _ *http.Request) {
		m := e.current()
		writeJSON(w, http.StatusOK, object{
			"model_path":  "/models/" + m.name + ".gguf",
			"model_alias": m.name,
			"total_slots": e.cfg.Slots,
			"build_info":  "b7000-fake",
			"is_sleeping": e.Fault().Sleep,
		})
	})
	mux.HandleFunc("GET /slots", e.serveSlots)
	page := e.metricsPage(pageLlama)
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		if !e.has("metrics") {
			failLlama(w, errOption)
			return
		}
		if e.syncLlama(r) == nil {
			page(w, r)
		}
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !e.ready() {
			failLlama(w, errLoading)
			return
		}
		mux.ServeHTTP(w, r)
	})
}

// syncLlama waits for the engine's loop, and wakes it.
func (e *Engine) syncLlama(r *http.Request) error {
	e.core.locked(func() { e.core.fault.Sleep = false })
	return e.core.sync(r.Context())
}

func (e *Engine) serveSlots(w http.ResponseWriter, r *http.Request) {
	if e.syncLlama(r) != nil {
		return
	}
	running := min(e.core.tally().Running, e.cfg.Slots)
	if r.URL.Query().Has("fail_on_no_slot") && running == e.cfg.Slots {
		writeJSON(w, http.StatusServiceUnavailable, object{
			"error": object{
				"code":    http.StatusServiceUnavailable,
				"message": "no slot available",
				"type":    "unavailable_error",
			},
		})
		return
	}
	slots := []object{}
	for i := range e.cfg.Slots {
		slots = append(slots, object{"id": i, "is_processing": i < running})
	}
	writeJSON(w, http.StatusOK, slots)
}

func (e *Engine) serveCompletionLlama(w http.ResponseWriter, r *http.Request) {
	var c struct {
		Prompt      string   `json:"prompt"`
		Predict     int      `json:"n_predict"`
		Stream      bool     `json:"stream"`
		Seed        *uint64  `json:"seed"`
		Temperature *float64 `json:"temperature"`
	}
	if err := readJSON(w, r, &c, false); err != nil {
		failLlama(w, err)
		return
	}
	a, err := e.ask(r, question{before: c.Prompt, limit: max(c.Predict, 0), seed: c.Seed, temperature: c.Temperature})
	if err != nil {
		failLlama(w, err)
		return
	}
	defer func() { a.close(err) }()
	last := func(text string) object {
		return object{
			"content":          text,
			"stop":             true,
			"stop_type":        map[string]string{"length": "limit", "stop": "eos"}[a.reason],
			"model":            a.model,
			"tokens_predicted": a.sent,
			"tokens_evaluated": a.prompt,
		}
	}
	if c.Stream { // without [DONE]
		out := events(w)
		err = a.each(r.Context(), func(token string) error { return out.json(object{"content": token, "stop": false}) })
		if err == nil {
			err = out.json(last(""))
		}
		return
	}
	var text string
	if text, err = a.whole(r.Context()); err != nil {
		failLlama(w, err)
		return
	}
	writeJSON(w, http.StatusOK, last(text))
}

func pageLlama(p *page, t tally) {
	p.one("llamacpp:prompt_tokens_total", "counter", "Number of prompt tokens processed.", t.Prompt)
	p.one("llamacpp:prompt_seconds_total", "counter", "Prompt process time", t.Prefilling.Seconds())
	p.one("llamacpp:tokens_predicted_total", "counter", "Number of generation tokens processed.", t.Written)
	p.one("llamacpp:tokens_predicted_seconds_total", "counter", "Predict process time", t.Decoding.Seconds())
	p.one("llamacpp:n_decode_total", "counter", "Total number of llama_decode() calls", t.steps())
	p.one("llamacpp:requests_processing", "gauge", "Number of requests processing.", t.Running)
	p.one("llamacpp:requests_deferred", "gauge", "Number of requests deferred.", t.Waiting)
}
