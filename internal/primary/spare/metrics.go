// SPDX-License-Identifier: Apache-2.0

package spare

import "github.com/prometheus/client_golang/prometheus"

var (
	stateDesc = prometheus.NewDesc(
		"hastate_spare_state",
		"1 for the current state of the node's spare, otherwise 0.",
		[]string{"group", "state"},
		nil,
	)
	movesDesc = prometheus.NewDesc(
		"hastate_spare_moves_total",
		"Changes of the node's spare to a state.",
		[]string{"group", "state"},
		nil,
	)
	startDesc = prometheus.NewDesc(
		"hastate_spare_last_start_seconds",
		"Duration of the spare's last start or wake-up, or 0 if it has had none.",
		[]string{"group"},
		nil,
	)
)

// Describe implements prometheus.Collector.
func (c *Controller) Describe(to chan<- *prometheus.Desc) {
	to <- stateDesc
	to <- movesDesc
	to <- startDesc
}

// Collect implements prometheus.Collector.
func (c *Controller) Collect(to chan<- prometheus.Metric) {
	c.mu.Lock()
	all := []prometheus.Metric{
		prometheus.MustNewConstMetric(
			startDesc,
			prometheus.GaugeValue,
			float64(c.shown.GetLastStartMs())/1000,
			c.cfg.Group,
		),
	}
	for _, state := range states {
		current := map[bool]float64{true: 1}[state == c.shown.GetState()]
		all = append(all, prometheus.MustNewConstMetric(stateDesc, prometheus.GaugeValue, current, c.cfg.Group, state),
			prometheus.MustNewConstMetric(
				movesDesc, prometheus.CounterValue, float64(c.counts[state]), c.cfg.Group, state,
			))
	}
	c.mu.Unlock()
	for _, m := range all {
		to <- m
	}
}
