// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/traffic"
)

// metrics are the metrics of this half. initMetrics has their descriptions.
type metrics struct {
	resumes   *traffic.Metric
	fallbacks *traffic.Metric
	balanced  *traffic.Metric
	races     *traffic.Metric
	hold      *traffic.Metric
	wait      *traffic.Metric
	// all has the vectors above, and the collectors that read the gate's state.
	all []prometheus.Collector
}

// Collectors returns the metrics of this half.
func (g *Gate) Collectors() []prometheus.Collector { return g.metrics.all }

// initMetrics creates the metrics. The pools must exist.
func (g *Gate) initMetrics() {
	m := &g.metrics
	m.resumes = g.newCounter(
		"hastate_gate_resumes_total",
		"Streams on routes with resume that lost their primary: resumed by the next primary, refused, or failed.",
		"result",
	)
	m.fallbacks = g.newCounter(
		"hastate_gate_fallbacks_total",
		"Attempts at a fallback target (standby, local or url), by result: served or failed.",
		"target",
		"result",
	)
	m.balanced = g.newCounter(
		"hastate_gate_balanced_total",
		"Balanced requests by the node that served them, and why: "+
			"first (choice), overflow (that was full) or queued (all were full).",
		"server",
		"choice",
	)
	m.races = g.newCounter(
		"hastate_gate_races_total",
		"Hedges for requests on a silent host or a stalled server, "+
			"and for resumed streams in a server's queue, by whether their response was used or discarded.",
		"result",
	)
	m.hold = g.cfg.Traffic.Metrics.Histogram(
		"hastate_gate_held_seconds",
		"Time that a request waited for a primary. Requests that did not wait are not counted.",
		[]float64{.025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		"group",
	)
	m.wait = g.cfg.Traffic.Metrics.Histogram(
		"hastate_gate_queued_seconds",
		"Time that a balanced request waited for a free model server. Requests that did not wait are not counted.",
		[]float64{.025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300},
		"group",
	)

	heldRequests := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hastate_gate_held_requests",
		Help: "Requests waiting for a primary.",
	}, g.heldWithApps)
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
		queueLengths{g},
		heldRequests,
		polls,
	}
	for _, route := range g.cfg.Routes {
		m.addZeros(route)
	}
}

// newCounter returns a counter whose first label is the group.
func (g *Gate) newCounter(name, help string, labels ...string) *traffic.Metric {
	return g.cfg.Traffic.Metrics.Counter(name, help, append([]string{"group"}, labels...)...)
}

// countFallback counts an attempt at a fallback target. An application gate reaches the URL through
// a member, which counts that.
func (g *Gate) countFallback(call *call, dest target, result string) {
	if !g.cfg.IsApp || dest.fallback != exchange.FallbackURL {
		g.metrics.fallbacks.Add(1, call.Label(), dest.fallback, result)
	}
}

// addZeros creates the series of a route before their first event. Without them, alerts on rate()
// and increase() would miss the first outage.
func (m *metrics) addZeros(route exchange.Policy) {
	m.hold.Declare(route.Group)
	if route.Balance != "" {
		m.wait.Declare(route.Group)
	}
	if route.Fallback == nil {
		return
	}
	for _, kind := range route.Fallback.Targets {
		if kind == route.Fallback.URL() {
			kind = exchange.FallbackURL
		}
		m.fallbacks.Declare(route.Group, kind, "served")
		m.fallbacks.Declare(route.Group, kind, "failed")
	}
}

// heldWithApps counts the held requests of this gate, and of the application gates that report here.
func (g *Gate) heldWithApps() float64 {
	held := float64(g.Held())
	for _, load := range g.cfg.Traffic.AppLoad() {
		held += float64(load.GetHeld())
	}
	return held
}

// queueLengths is a prometheus.Collector for the length of each pool's queue, including the queues
// of the application gates that report to this node.
type queueLengths struct{ gate *Gate }

var queueLength = prometheus.NewDesc(
	"hastate_gate_queued_requests",
	"Balanced requests waiting because all model servers are full.",
	[]string{"group"},
	nil,
)

// Describe implements prometheus.Collector.
func (q queueLengths) Describe(to chan<- *prometheus.Desc) { to <- queueLength }

// Collect implements prometheus.Collector.
func (q queueLengths) Collect(to chan<- prometheus.Metric) {
	lengths := map[string]float64{}
	for group, pool := range q.gate.pools {
		lengths[group] = float64(pool.Queued())
	}
	for _, load := range q.gate.cfg.Traffic.AppLoad() {
		lengths[load.GetGroup()] += float64(load.GetQueued())
	}
	for group, length := range lengths {
		to <- prometheus.MustNewConstMetric(queueLength, prometheus.GaugeValue, length, group)
	}
}
