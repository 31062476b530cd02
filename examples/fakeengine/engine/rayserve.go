// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"fmt"
	"net/http"
	"time"
)

// Ray Serve, as of 2.40, with an application that speaks the OpenAI API.
//
// Verified in its source: the proxy answers /-/healthz and /-/routes with 503 until it knows a
// route, then with 200 "success" whatever the replicas do, and with 503 "This node is being
// drained." after the node was told to go; replicas have 20 s to finish. Counters are on the port
// of the node's agent.
//
// Not played: the agent's counters are up to 10 s old.
var rayserve = dialect{
	ports: map[string]func(*Engine) http.Handler{
		apiPort: routeRay, metricsPort: metricsOnly((*Engine).pageRay),
	},
	metrics: "/metrics", aside: true, fail: failRay, early: true, stays: true, grace: 20 * time.Second, open: true,
}

func failRay(w http.ResponseWriter, err error) {
	if errors.Is(err, errFull) {
		writeText(w, http.StatusServiceUnavailable, "Request dropped due to backpressure")
		return
	}
	failOpenAI(w, err)
}

func routeRay(e *Engine) http.Handler {
	mux := http.NewServeMux()
	e.routeOpenAI(mux)
	proxy := func(answer func(w http.ResponseWriter)) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) {
			closing := false
			e.core.read(func() { closing = e.core.closing })
			switch {
			case closing:
				writeText(w, http.StatusServiceUnavailable, "This node is being drained.")
			case len(e.list(false)) == 0:
				writeText(w, http.StatusServiceUnavailable, "Route table is not populated yet.")
			default:
				answer(w)
			}
		}
	}
	mux.HandleFunc("GET /-/healthz", proxy(func(w http.ResponseWriter) { writeText(w, http.StatusOK, "success") }))
	mux.HandleFunc("GET /-/routes", proxy(func(w http.ResponseWriter) {
		writeJSON(w, http.StatusOK, object{"/": "default"})
	}))
	return mux
}

func (e *Engine) pageRay(p *page, t tally) {
	p.labels = fmt.Sprintf(`application="default",deployment=%q`, e.current().name)
	p.one(
		"ray_serve_deployment_request_counter_total",
		"counter",
		"The number of queries that have been processed in this replica.",
		float(t.Finished),
	)
	p.one(
		"ray_serve_deployment_error_counter_total",
		"counter",
		"The number of exceptions that have occurred in this replica.",
		float(t.Failed),
	)
	p.one(
		"ray_serve_replica_processing_queries",
		"gauge",
		"The current number of queries being processed.",
		float(t.Running),
	)
	p.one(
		"ray_serve_deployment_queued_queries",
		"gauge",
		"The current number of queries to this deployment waiting to be assigned to a replica.",
		float(t.Waiting),
	)
}
