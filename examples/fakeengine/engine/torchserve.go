// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// TorchServe 0.12, the last one.
//
// Verified in its source: /ping is 200 {"status":"Healthy"} when each model has its workers, else
// 500 {"status":"Unhealthy"} (before 0.8: 200 in both cases); a full queue of jobs (100) is refused
// as if there were no worker; models are loaded and unloaded at a port of their own (8081), which
// needs --enable-model-api: here the option of that name. Counters are on a third port (8082): of
// requests when they come, of their time when they have ended.
//
// Not known: what SIGTERM does to requests; here it cuts them.
var torchserve = dialect{
	ports: map[string]func(*Engine) http.Handler{
		apiPort: routeTorch, managementPort: routeTorchModels,
		metricsPort: metricsOnly((*Engine).pageTorch),
	},
	metrics: "/metrics", fail: failTorch, early: true, stays: true, queue: 100, options: []string{"enable-model-api"},
}

func failTorch(w http.ResponseWriter, err error) {
	code := status(err)
	kind := "InternalServerException"
	text := err.Error()
	switch {
	case errors.Is(err, errUnknown):
		kind, text = "ModelNotFoundException", "Model not found"
	case errors.Is(err, errFull), errors.Is(err, errLoading), errors.Is(err, errDead):
		code = http.StatusServiceUnavailable
		kind = "ServiceUnavailableException"
		text = "Model has no worker to serve inference request. Please use scale workers API to add workers."
	}
	writeJSON(w, code, object{"code": code, "type": kind, "message": text})
}

func routeTorch(e *Engine) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /ping", func(w http.ResponseWriter, _ *http.Request) {
		if !e.ready() || e.Fault().Dead {
			writeJSON(w, http.StatusInternalServerError, object{"status": "Unhealthy"})
			return
		}
		writeJSON(w, http.StatusOK, object{"status": "Healthy"})
	})
	mux.HandleFunc("POST /predictions/{model}", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxBody))
		if err != nil {
			failTorch(w, errRequest)
			return
		}
		a, err := e.ask(r, question{
			model:       r.PathValue("model"),
			before:      string(body),
			limit:       inferTokens,
			temperature: new(float64),
		})
		if err != nil {
			failTorch(w, err)
			return
		}
		defer func() { a.close(err) }()
		var text string
		if text, err = a.whole(r.Context()); err != nil {
			failTorch(w, err)
			return
		}
		writeText(w, http.StatusOK, text)
	})
	return mux
}

func routeTorchModels(e *Engine) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /models", func(w http.ResponseWriter, _ *http.Request) {
		models := []object{}
		for _, m := range e.list(false) {
			models = append(models, object{"modelName": m.name, "modelUrl": m.name + ".mar"})
		}
		writeJSON(w, http.StatusOK, object{"models": models})
	})
	about := func(w http.ResponseWriter, r *http.Request) {
		m, known := e.find(r.PathValue("model"))
		if !known || m.place == onDisk {
			failTorch(w, errUnknown)
			return
		}
		workers := []object{}
		if m.place == inMemory {
			workers = append(workers, object{"id": "9000", "startTime": m.since, "status": "READY"})
		}
		writeJSON(w, http.StatusOK, []object{
			{
				"modelName":       m.name,
				"modelVersion":    "1.0",
				"minWorkers":      1,
				"maxWorkers":      1,
				"loadedAtStartup": true,
				"workers":         workers,
			},
		})
	}
	mux.HandleFunc("GET /models/{model}", about)
	mux.HandleFunc("GET /models/{model}/all", about)
	if !e.has("enable-model-api") {
		return mux
	}
	mux.HandleFunc("POST /models", func(w http.ResponseWriter, r *http.Request) {
		name := strings.TrimSuffix(r.URL.Query().Get("url"), ".mar")
		if err := e.load(e.ctx, name); err != nil {
			failTorch(w, err)
			return
		}
		writeJSON(w, http.StatusOK, object{
			"status": fmt.Sprintf("Model %q Version: 1.0 registered with 1 initial workers", name),
		})
	})
	mux.HandleFunc("DELETE /models/{model}", func(w http.ResponseWriter, r *http.Request) {
		if !e.unload(r.PathValue("model")) {
			failTorch(w, errUnknown)
			return
		}
		writeJSON(w, http.StatusOK, object{"status": fmt.Sprintf("Model %q unregistered", r.PathValue("model"))})
	})
	return mux
}

// pageTorch has the comma after the last label that the real one has.
func (e *Engine) pageTorch(p *page, t tally) {
	labels := fmt.Sprintf("{model_name=%q,model_version=\"default\",hostname=\"localhost\",}", e.current().name)
	for _, m := range []struct {
		name  string
		help  string
		value any
	}{
		{
			"ts_inference_requests_total",
			"Torchserve prometheus counter metric with unit: Count",
			float(t.Finished + t.Failed + uint64(t.Running+t.Waiting)),
		},
		{
			"ts_inference_latency_microseconds",
			"Torchserve prometheus counter metric with unit: Microseconds",
			float((t.Prefilling + t.Decoding).Microseconds()),
		},
	} {
		p.family(m.name, "counter", m.help)
		fmt.Fprintf(p, "%s%s %v\n", m.name, labels, m.value)
	}
}
