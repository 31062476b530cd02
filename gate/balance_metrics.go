// SPDX-License-Identifier: Apache-2.0

package gate

import "github.com/prometheus/client_golang/prometheus"

// poolMetrics are those of queues and races.
type poolMetrics struct {
	wait  *prometheus.HistogramVec
	races *prometheus.CounterVec
	pools map[string]*pool
}

var queueLength = prometheus.NewDesc("hastate_gate_queued_requests", "Balanced requests waiting at this gate because all model servers are full.", []string{"group"}, nil)

func newPoolMetrics(pools map[string]*pool) *poolMetrics {
	m := &poolMetrics{
		pools: pools,
		wait: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "hastate_gate_queued_seconds", Help: "Time that a balanced request waited for a free model server. Requests that did not wait are not counted.",
			Buckets: []float64{.025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300},
		}, []string{"group"}),
		races: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_races_total", Help: "Second attempts for requests on a silent host, by whether their response was used or discarded.",
		}, []string{"group", "result"}),
	}
	for group := range pools {
		m.wait.WithLabelValues(group)
	}
	return m
}

// Describe implements prometheus.Collector.
func (m *poolMetrics) Describe(to chan<- *prometheus.Desc) {
	to <- queueLength
	m.wait.Describe(to)
	m.races.Describe(to)
}

// Collect implements prometheus.Collector.
func (m *poolMetrics) Collect(to chan<- prometheus.Metric) {
	for group, p := range m.pools {
		to <- prometheus.MustNewConstMetric(queueLength, prometheus.GaugeValue, float64(p.queue.length()), group)
	}
	m.wait.Collect(to)
	m.races.Collect(to)
}
