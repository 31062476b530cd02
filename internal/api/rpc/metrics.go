// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/status"
)

// metrics counts calls. Only registered methods reach it, so a client cannot create label values.
type metrics struct {
	calls   *prometheus.CounterVec
	latency *prometheus.HistogramVec
}

func newMetrics() metrics {
	return metrics{
		calls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_rpc_requests_total",
			Help: "Completed gRPC calls from clients and peers, except Raft's, by status code. " +
				"A stream, such as a session pipeline, counts once.",
		}, []string{"method", "code"}),
		latency: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "hastate_rpc_seconds", Help: "Time to handle a unary gRPC call.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .1, .25, 1, 2.5, 10},
		}, []string{"method"}),
	}
}

// Collectors returns the server's metrics, to be registered once.
func (s *Server) Collectors() []prometheus.Collector {
	return []prometheus.Collector{s.metrics.calls, s.metrics.latency, &s.clients}
}

// record counts a completed call. began is zero for a stream, whose duration is not a latency.
func (x metrics) record(m *Method, began time.Time, err error) {
	if m.Audience == Raft {
		return
	}
	method := strings.TrimPrefix(m.Name[1:], "hastate.v1.")
	x.calls.WithLabelValues(method, status.Code(err).String()).Inc()
	if !began.IsZero() {
		x.latency.WithLabelValues(method).Observe(time.Since(began).Seconds())
	}
}
