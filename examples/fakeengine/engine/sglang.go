// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// SGLang 1.0. TestRecordings compares this dialect with the real server.
//
// Verified in its source:
//   - /health and /health_generate have the engine make one token, look once a second whether it
//     has done anything, and are 503 after 20 s without: in a long prefill too. So no healthy
//     answer takes less than a second.
//   - They are 503 until the warm-up is over and after SIGTERM, which waits for requests without a
//     limit of its own.
//   - They are 200 while the memory is released.
//   - /ready is 503 as long as the last of these checks has failed.
//   - generation_tokens_total grows only when a request ends; realtime_tokens_total grows with each
//     step.
//   - The gauges are written at a prefill, at each 40th step, and 30 s after the last time if it is
//     idle: for that long num_running_reqs may say that something runs when nothing does.
//   - Without --enable-memory-saver /release_memory_occupation answers 200 and does nothing.
var sglang = dialect{
	ports:   map[string]func(*Engine) http.Handler{apiPort: routeSGLang},
	metrics: "/metrics",
	fail:    failSGLang,
	one:     true,
	grace:   patient,
	open:    true,
	options: []string{"enable-metrics", "enable-memory-saver"},
}

const (
	sglangTick    = time.Second
	sglangPatient = 20 * time.Second
	sglangIdle    = 30 * time.Second
	sglangEvery   = 40
)

func failSGLang(w http.ResponseWriter, err error) {
	code := status(err)
	writeJSON(w, code, object{
		"object":  "error",
		"message": err.Error(),
		"type":    http.StatusText(code),
		"param":   nil,
		"code":    code,
	})
}

func routeSGLang(e *Engine) http.Handler {
	mux := http.NewServeMux()
	e.routeOpenAI(mux)
	mux.HandleFunc("GET /health", e.serveHealthGenerate)
	mux.HandleFunc("GET /health_generate", e.serveHealthGenerate)
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		closing := false
		e.core.read(func() { closing = e.core.closing })
		if closing || e.ill.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	info := func(w http.ResponseWriter, _ *http.Request) {
		m := e.current()
		writeJSON(w, http.StatusOK, object{
			"model_path":     m.name,
			"tokenizer_path": m.name,
			"is_generation":  true,
			"weight_version": m.digest,
		})
	}
	mux.HandleFunc("GET /get_model_info", info)
	mux.HandleFunc("GET /model_info", info)
	mux.HandleFunc("GET /get_weight_version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, object{"weight_version": e.current().digest})
	})
	mux.HandleFunc("GET /v1/loads", func(w http.ResponseWriter, _ *http.Request) {
		t := e.core.tally()
		e.core.read(func() {
			if e.core.fault.Hang != "" { // it reads what the scheduler published last
				t = e.core.shown
			}
		})
		writeJSON(w, http.StatusOK, object{
			"version": "1.0.1",
			"loads":   []object{{"dp_rank": 0, "num_running_reqs": t.Running, "num_waiting_reqs": t.Waiting}},
		})
	})
	mux.HandleFunc("POST /generate", e.serveGenerateSGLang)
	mux.HandleFunc("POST /update_weights_from_disk", func(w http.ResponseWriter, r *http.Request) {
		var q struct {
			Path string `json:"model_path"`
		}
		err := readJSON(w, r, &q, false)
		if err == nil {
			err = e.swap(e.ctx, q.Path)
		}
		if err != nil {
			writeJSON(w, http.StatusBadRequest, object{"success": false, "message": err.Error()})
			return
		}
		writeJSON(w, http.StatusOK, object{
			"success":             true,
			"message":             "Succeeded to update model weights.",
			"num_paused_requests": 0,
		})
	})
	mux.HandleFunc("POST /release_memory_occupation", e.serveMemory(true))
	mux.HandleFunc("POST /resume_memory_occupation", e.serveMemory(false))
	mux.HandleFunc("POST /abort_request", func(w http.ResponseWriter, r *http.Request) {
		var q struct {
			All bool `json:"abort_all"`
		}
		if err := readJSON(w, r, &q, false); err != nil {
			failSGLang(w, err)
			return
		}
		if q.All {
			e.core.locked(func() { e.core.sched.dropAll(errAborted) })
		}
	})
	if e.has("enable-metrics") {
		mux.HandleFunc("GET /metrics", e.metricsPage(e.pageSGLang))
	}
	return mux
}

// serveMemory gives the memory back, or takes it again.
func (e *Engine) serveMemory(release bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if e.alive(w, r) && e.has("enable-memory-saver") {
			e.core.locked(func() { e.core.fault.Sleep = release })
		}
	}
}

func (e *Engine) serveHealthGenerate(w http.ResponseWriter, r *http.Request) {
	closing, asleep := false, false
	var before uint64
	t := &task{prompt: 1, want: 1, silent: true}
	e.core.locked(func() {
		closing = e.core.closing
		asleep = e.core.fault.Sleep
		before = e.core.sched.sum.steps()
		// An engine that works is not asked for more.
		if !closing && !asleep && len(e.core.sched.running) == 0 && !e.core.sched.full {
			e.core.sched.add(t)
		}
	})
	defer e.core.locked(func() { e.core.sched.drop(t, errAborted) })
	if closing {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	if !asleep {
		limit, cancel := context.WithTimeout(r.Context(), e.hurried(sglangPatient))
		defer cancel()
		if e.core.until(limit, func() bool { return e.core.sched.sum.steps() > before }) != nil {
			e.ill.Store(r.Context().Err() == nil)
			w.WriteHeader(http.StatusServiceUnavailable)
			return
		}
	}
	if pause(r.Context(), e.hurried(sglangTick)) == nil {
		e.ill.Store(false)
		w.WriteHeader(http.StatusOK)
	}
}

func (e *Engine) serveGenerateSGLang(w http.ResponseWriter, r *http.Request) {
	var c struct {
		Text   string `json:"text"`
		Stream bool   `json:"stream"`
		Params struct {
			New         *int     `json:"max_new_tokens"`
			Temperature *float64 `json:"temperature"`
			Seed        *uint64  `json:"sampling_seed"`
		} `json:"sampling_params"`
	}
	if err := readJSON(w, r, &c, false); err != nil {
		failSGLang(w, err)
		return
	}
	q := question{before: c.Text, limit: 128, temperature: c.Params.Temperature, seed: c.Params.Seed}
	if c.Params.New != nil {
		q.limit = *c.Params.New
	}
	a, err := e.ask(r, q)
	if err != nil {
		failSGLang(w, err)
		return
	}
	defer func() { a.close(err) }()
	id := rand.Text()
	reply := func(text string, reason any) object {
		return object{
			"text": text,
			"meta_info": object{
				"id":                id,
				"finish_reason":     reason,
				"prompt_tokens":     a.prompt,
				"completion_tokens": a.sent,
				"weight_version":    e.current().digest,
			},
		}
	}
	if c.Stream {
		out := events(w)
		var all strings.Builder // each event has all of the text so far
		err = a.each(r.Context(), func(token string) error {
			all.WriteString(token)
			return out.json(reply(all.String(), nil))
		})
		if err == nil {
			err = out.json(reply(all.String(), object{"type": a.reason}))
		}
		if err == nil {
			err = out.text("[DONE]")
		}
		return
	}
	var text string
	if text, err = a.whole(r.Context()); err != nil {
		failSGLang(w, err)
		return
	}
	writeJSON(w, http.StatusOK, reply(text, object{"type": a.reason}))
}

func (e *Engine) pageSGLang(p *page, t tally) {
	gauges := t
	e.core.read(func() {
		stuck := e.core.fault.Hang != "" || e.core.fault.Dead
		busy := t.Running+t.Waiting > 0
		if stuck || busy || time.Since(e.core.ended) < e.hurried(sglangIdle) {
			gauges = e.core.logged
		}
	})
	name, _ := json.Marshal(e.cfg.Models[0]) // a string can be written
	p.labels = fmt.Sprintf(`engine_type="unified",model_name=%s,pp_rank="0",tp_rank="0"`, name)
	p.one("sglang:num_running_reqs", "gauge", "The number of running requests.", float(gauges.Running))
	p.one("sglang:num_queue_reqs", "gauge", "The number of requests in the waiting queue.", float(gauges.Waiting))
	p.one("sglang:token_usage", "gauge", "The token usage.", float64(gauges.Running)/float64(e.cfg.Slots))
	p.family("sglang:realtime_tokens_total", "counter", "Total number of tokens processed in each mode.")
	p.sample("sglang:realtime_tokens_total", `mode="prefill_compute"`, float(t.Prompt))
	p.sample("sglang:realtime_tokens_total", `mode="decode"`, float(t.Generated-t.Prefills))
	p.labels = fmt.Sprintf("model_name=%s", name)
	p.one("sglang:prompt_tokens_total", "counter", "Number of prefill tokens processed.", float(t.Read))
	p.one("sglang:generation_tokens_total", "counter", "Number of generation tokens processed.", float(t.Written))
	p.one("sglang:num_requests_total", "counter", "Number of requests processed.", float(t.Finished))
	if t.Failed > 0 {
		p.one("sglang:num_aborted_requests_total", "counter", "Number of requests aborted.", float(t.Failed))
	}
}
