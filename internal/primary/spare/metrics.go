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
	for _, metric := range c.metrics() {
		to <- metric
	}
}

// metrics returns a snapshot, so that Collect does not hold mu while it sends.
func (c *Controller) metrics() []prometheus.Metric {
	c.mu.Lock()
	defer c.mu.Unlock()
	group := c.cfg.Group
	startSeconds := float64(c.published.GetLastStartMs()) / 1000
	metrics := []prometheus.Metric{prometheus.MustNewConstMetric(startDesc, prometheus.GaugeValue, startSeconds, group)}

	for _, state := range states {
		current := 0.0
		if state == c.published.GetState() {
			current = 1
		}
		moves := float64(c.moveCounts[state])
		metrics = append(metrics,
			prometheus.MustNewConstMetric(stateDesc, prometheus.GaugeValue, current, group, state),
			prometheus.MustNewConstMetric(movesDesc, prometheus.CounterValue, moves, group, state),
		)
	}
	return metrics
}
