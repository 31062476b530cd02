// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/gate/internal/exchange"
)

type metrics struct {
	resumes   *prometheus.CounterVec
	fallbacks *prometheus.CounterVec
	balanced  *prometheus.CounterVec
	races     *prometheus.CounterVec
	hold      *prometheus.HistogramVec
	wait      *prometheus.HistogramVec
	all       []prometheus.Collector
}

// Collectors returns the metrics of this half.
func (g *Gate) Collectors() []prometheus.Collector { return g.metrics.all }

func (g *Gate) initMetrics() {
	m := &g.metrics
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(
			prometheus.CounterOpts{Name: name, Help: help},
			append([]string{"group"}, labels...),
		)
	}
	m.resumes = counter(
		"hastate_gate_resumes_total",
		"Streams on routes with resume that lost their primary: resumed by the next primary, refused, or failed.",
		"result",
	)
	m.fallbacks = counter(
		"hastate_gate_fallbacks_total",
		"Attempts at a fallback target (standby, local or url), by result: served or failed.",
		"target",
		"result",
	)
	m.balanced = counter(
		"hastate_gate_balanced_total",
		"Balanced requests by the node that served them, and why: "+
			"first (choice), overflow (that was full) or queued (all were full).",
		"server",
		"choice",
	)
	m.races = counter(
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
	m.all = []prometheus.Collector{
		m.resumes,
		m.fallbacks,
		m.balanced,
		m.races,
		m.hold,
		m.wait,
		queueLengths(g.pools),
		prometheus.NewGaugeFunc(
			prometheus.GaugeOpts{Name: "hastate_gate_held_requests", Help: "Requests waiting for a primary."},
			func() float64 { return float64(g.Held()) },
		),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Name: "hastate_gate_polls_total", Help: "Requests to other gates for their load or for a sign of life.",
		}, func() float64 { return float64(g.gates.Sent()) }),
	}
	for _, r := range g.cfg.Routes { // alerts on rate() and increase() would miss the first outage without these zeros
		m.hold.WithLabelValues(r.Group)
		if r.Balance != "" {
			m.wait.WithLabelValues(r.Group)
		}
		for _, name := range cmp.Or(r.Fallback, new(exchange.Fallback)).Targets {
			if name == r.Fallback.URL() {
				name = exchange.FallbackURL
			}
			m.fallbacks.WithLabelValues(r.Group, name, "served")
			m.fallbacks.WithLabelValues(r.Group, name, "failed")
		}
	}
}

type queueLengths map[string]*pool

var queueLength = prometheus.NewDesc(
	"hastate_gate_queued_requests",
	"Balanced requests waiting at this gate because all model servers are full.",
	[]string{"group"},
	nil,
)

func (queueLengths) Describe(to chan<- *prometheus.Desc) { to <- queueLength }

func (pools queueLengths) Collect(to chan<- prometheus.Metric) {
	for group, p := range pools {
		to <- prometheus.MustNewConstMetric(queueLength, prometheus.GaugeValue, float64(p.queue.length()), group)
	}
}
