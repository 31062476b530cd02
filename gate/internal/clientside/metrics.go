// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/gate/internal/exchange"
)

// metrics are the metrics of this half. initMetrics has their descriptions.
type metrics struct {
	resumes   *prometheus.CounterVec
	fallbacks *prometheus.CounterVec
	balanced  *prometheus.CounterVec
	races     *prometheus.CounterVec
	hold      *prometheus.HistogramVec
	wait      *prometheus.HistogramVec
	// all has the vectors above, and the collectors that read the gate's state.
	all []prometheus.Collector
}

// Collectors returns the metrics of this half.
func (g *Gate) Collectors() []prometheus.Collector { return g.metrics.all }

// initMetrics creates the metrics. The pools must exist.
func (g *Gate) initMetrics() {
	m := &g.metrics
	m.resumes = newGroupCounter(
		"hastate_gate_resumes_total",
		"Streams on routes with resume that lost their primary: resumed by the next primary, refused, or failed.",
		"result",
	)
	m.fallbacks = newGroupCounter(
		"hastate_gate_fallbacks_total",
		"Attempts at a fallback target (standby, local or url), by result: served or failed.",
		"target",
		"result",
	)
	m.balanced = newGroupCounter(
		"hastate_gate_balanced_total",
		"Balanced requests by the node that served them, and why: "+
			"first (choice), overflow (that was full) or queued (all were full).",
		"server",
		"choice",
	)
	m.races = newGroupCounter(
		"hastate_gate_races_total",
		"Second attempts for requests on a silent host, by whether their response was used or discarded.",
		"result",
	)
	m.hold = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "hastate_gate_held_seconds",
		Help:    "Time that a request waited for a primary. Requests that did not wait are not counted.",
		Buckets: []float64{.025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
	}, []string{"group"})
	m.wait = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "hastate_gate_queued_seconds",
		Help: "Time that a balanced request waited for a free model server. " +
			"Requests that did not wait are not counted.",
		Buckets: []float64{.025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300},
	}, []string{"group"})

	heldRequests := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hastate_gate_held_requests",
		Help: "Requests waiting for a primary.",
	}, func() float64 { return float64(g.Held()) })
	polls := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "hastate_gate_polls_total",
		Help: "Requests to other gates for their load or for a sign of life.",
	}, func() float64 { return float64(g.gates.Sent()) })

	m.all = []prometheus.Collector{
		m.resumes,
		m.fallbacks,
		m.balanced,
		m.races,
		m.hold,
		m.wait,
		queueLengths(g.pools),
		heldRequests,
		polls,
	}
	for _, route := range g.cfg.Routes {
		m.addZeros(route)
	}
}

// newGroupCounter returns a counter whose first label is the group.
func newGroupCounter(name, help string, labels ...string) *prometheus.CounterVec {
	labels = append([]string{"group"}, labels...)
	return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
}

// addZeros creates the series of a route before their first event. Without them, alerts on rate()
// and increase() would miss the first outage.
func (m *metrics) addZeros(route exchange.Policy) {
	m.hold.WithLabelValues(route.Group)
	if route.Balance != "" {
		m.wait.WithLabelValues(route.Group)
	}
	if route.Fallback == nil {
		return
	}
	for _, kind := range route.Fallback.Targets {
		if kind == route.Fallback.URL() {
			kind = exchange.FallbackURL
		}
		m.fallbacks.WithLabelValues(route.Group, kind, "served")
		m.fallbacks.WithLabelValues(route.Group, kind, "failed")
	}
}

// queueLengths is a prometheus.Collector for the length of each pool's queue.
type queueLengths map[string]*pool

var queueLength = prometheus.NewDesc(
	"hastate_gate_queued_requests",
	"Balanced requests waiting at this gate because all model servers are full.",
	[]string{"group"},
	nil,
)

// Describe implements prometheus.Collector.
func (q queueLengths) Describe(to chan<- *prometheus.Desc) { to <- queueLength }

// Collect implements prometheus.Collector.
func (q queueLengths) Collect(to chan<- prometheus.Metric) {
	for group, pool := range q {
		length := float64(pool.queue.length())
		to <- prometheus.MustNewConstMetric(queueLength, prometheus.GaugeValue, length, group)
	}
}
