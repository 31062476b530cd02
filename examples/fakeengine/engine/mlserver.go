// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"net/http"
)

// MLServer, as of 1.6.
//
// Verified in its source: health is the Open Inference Protocol, 200 or 400; ready means that all
// models are loaded; the counters are on a port of their own (8082) and count requests that have
// ended; models are loaded and unloaded by calls. A request whose client has gone is no failure.
//
// Reported: a model without a version has the label version="None".
var mlserver = dialect{
	ports: map[string]func(*Engine) http.Handler{
		apiPort: func(e *Engine) http.Handler {
			mux := http.NewServeMux()
			e.routeOIP(mux, "mlserver")
			e.routeRepository(mux, true)
			return mux
		},
		metricsPort: metricsOnly((*Engine).pageMLServer),
	},
	metrics: "/metrics", fail: failMLServer, early: true, grace: patient,
}

func failMLServer(w http.ResponseWriter, err error) {
	if errors.Is(err, errUnknown) || errors.Is(err, errLoading) {
		writeJSON(w, http.StatusNotFound, object{"error": "Model not found"})
		return
	}
	failOIP(w, err)
}

func (e *Engine) pageMLServer(p *page, t tally) {
	p.labels = fmt.Sprintf(`model=%q,version="None"`, e.current().name)
	p.one("model_infer_request_success_total", "counter", "Model infer request success count", float(t.Finished))
	p.one(
		"model_infer_request_failure_total",
		"counter",
		"Model infer request failure count",
		float(t.Failed-t.Aborted),
	)
	p.family("model_infer_request_duration", "summary", "Model infer request duration")
	p.sample("model_infer_request_duration_count", "", float(t.Finished))
	p.sample("model_infer_request_duration_sum", "", (t.Prefilling + t.Decoding).Seconds())
	p.labels = `app_name="mlserver"`
	p.one(
		"rest_server_requests_in_progress",
		"gauge",
		"Total HTTP requests currently in progress",
		float(t.Running+t.Waiting),
	)
}
