// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
)

// vLLM 0.36. TestRecordings compares this dialect with the real server.
//
// Verified in its source:
//   - /health is 200 while it sleeps and while the engine hangs; 503 only when the engine's process
//     is known to be dead.
//   - The gauges are what the engine told with its last step. They stand still when it hangs:
//     requests that come later are in none of them.
//   - A step that gives nobody a token, as in a long prefill, is not in iteration_tokens_total.
//     Only the use of the KV cache shows it.
//   - /sleep, /wake_up and /is_sleeping exist only with VLLM_SERVER_DEV_MODE=1: here the option
//     enable-sleep-mode stands for that and for the flag of that name. The engine answers them,
//     between two steps.
//   - The port is bound early and refuses connections until the model is loaded.
//
// Reported: a request to an engine that sleeps crashes it (vllm#14311, #15483); /sleep gives
// requests that run the finish_reason abort (#45520).
var vllm = dialect{
	ports:   map[string]func(*Engine) http.Handler{apiPort: routeVLLM},
	metrics: "/metrics", fail: failOpenAI, options: []string{optionSleep, optionLoad}, chunk: 64, failsOnStop: true,
}

// vllmCache is how many tokens the KV cache has room for.
const vllmCache = 1 << 20

const (
	optionSleep = "enable-sleep-mode"
	optionLoad  = "enable-server-load-tracking"
)

func routeVLLM(e *Engine) http.Handler {
	mux := http.NewServeMux()
	e.routeOpenAI(mux)
	mux.HandleFunc("POST /tokenize", e.serveTokenize)
	mux.HandleFunc("POST /detokenize", e.serveDetokenize)
	health := func(w http.ResponseWriter, _ *http.Request) {
		if e.Fault().Dead {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}
	mux.HandleFunc("GET /health", health)
	mux.HandleFunc("GET /ping", health)
	mux.HandleFunc("GET /health_generate", func(w http.ResponseWriter, r *http.Request) {
		if f := e.Fault(); f.Dead || f.Sleep || e.core.sync(r.Context()) != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	})
	mux.HandleFunc("GET /version", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusOK, object{"version": "0.36.0"})
	})
	mux.HandleFunc("GET /load", func(w http.ResponseWriter, _ *http.Request) {
		load := 0 // also under load, without the flag
		if e.has(optionLoad) {
			load = e.ledger.list().Running
		}
		writeJSON(w, http.StatusOK, object{"server_load": load})
	})
	mux.HandleFunc("GET /metrics", e.metricsPage(e.pageVLLM))
	if e.has(optionSleep) {
		mux.HandleFunc("POST /sleep", e.serveSleep)
		mux.HandleFunc("POST /abort_requests", func(http.ResponseWriter, *http.Request) {
			e.core.locked(func() { e.core.sched.dropAll(errAborted) })
		})
		mux.HandleFunc("POST /wake_up", e.serveWake)
		mux.HandleFunc("GET /is_sleeping", func(w http.ResponseWriter, r *http.Request) {
			if e.core.sync(r.Context()) == nil {
				writeJSON(w, http.StatusOK, object{"is_sleeping": e.Fault().Sleep})
			}
		})
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) {
		writeJSON(w, http.StatusNotFound, object{"detail": "Not Found"})
	})
	return mux
}

// serveSleep waits for the engine, which does not answer while it hangs.
func (e *Engine) serveSleep(w http.ResponseWriter, r *http.Request) {
	query := r.URL.Query()
	level := query.Get("level")
	mode := query.Get("mode")
	if level != "" {
		if n, err := strconv.Atoi(level); err != nil || n < 0 || n > 2 {
			writeText(w, http.StatusInternalServerError, "Internal Server Error")
			return
		}
	}
	if !e.alive(w, r) {
		return
	}
	if mode == "wait" {
		if e.core.until(r.Context(), func() bool {
			return len(e.core.sched.running)+len(e.core.sched.waiting) == 0
		}) != nil {
			return
		}
	}
	e.core.locked(func() {
		e.core.sched.dropAll(errAborted)
		e.core.fault.Sleep = true
	})
}

// serveWake wakes all; with tags only the KV cache ends the sleep, as it is the last part.
func (e *Engine) serveWake(w http.ResponseWriter, r *http.Request) {
	if !e.alive(w, r) {
		return
	}
	tags := r.URL.Query()["tags"]
	e.core.locked(func() {
		if len(tags) == 0 || slices.Contains(tags, "kv_cache") {
			e.core.fault.Sleep = false
		}
	})
}

// alive waits until the engine takes calls, and answers for a dead one.
func (e *Engine) alive(w http.ResponseWriter, r *http.Request) bool {
	if e.core.until(r.Context(), func() bool { return e.core.fault.Dead || e.core.fault.Hang == "" }) != nil {
		return false
	}
	if e.Fault().Dead {
		writeText(w, http.StatusInternalServerError, "Internal Server Error")
		return false
	}
	return true
}

func (e *Engine) pageVLLM(p *page, t tally) {
	e.core.read(func() {
		if e.core.fault.Hang != "" || e.core.fault.Dead {
			t = e.core.shown
		}
	})
	p.labels = fmt.Sprintf(`engine="0",model_name=%q`, e.cfg.Models[0])
	p.one("vllm:num_requests_running", "gauge", "Number of requests in model execution batches.", float(t.Running))
	p.one("vllm:num_requests_waiting", "gauge", "Number of requests waiting to be processed.", float(t.Waiting))
	p.one(
		"vllm:kv_cache_usage_perc",
		"gauge",
		"KV-cache usage. 1 means 100 percent usage.",
		float64(t.Cached)/vllmCache,
	)
	p.one("vllm:prompt_tokens_total", "counter", "Number of prefill tokens processed.", float(t.Prompt))
	p.one("vllm:generation_tokens_total", "counter", "Number of generation tokens processed.", float(t.Generated))
	p.one(
		"vllm:prefix_cache_queries_total",
		"counter",
		"Prefix cache queries, in terms of number of queried tokens.",
		float(t.Begun),
	)
	p.family("vllm:request_success_total", "counter", "Count of successfully processed requests.")
	p.sample("vllm:request_success_total", `finished_reason="length"`, float(t.Finished))
	p.sample("vllm:request_success_total", `finished_reason="abort"`, float(t.Failed))
	p.family("vllm:iteration_tokens_total", "histogram", "Histogram of number of tokens per engine_step.")
	p.sample("vllm:iteration_tokens_total_bucket", `le="+Inf"`, float(t.steps()))
	p.sample("vllm:iteration_tokens_total_count", "", float(t.steps()))
	p.sample("vllm:iteration_tokens_total_sum", "", float(t.Prompt+t.Generated))
}
