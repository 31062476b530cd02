// SPDX-License-Identifier: Apache-2.0

package warm

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// The reasons for which a prompt is dropped.
const (
	droppedSuperseded  = "superseded"
	droppedFull        = "queue_full"
	droppedExpired     = "expired"
	droppedOverload    = "overload"
	droppedUnbuffered  = "unbuffered"
	droppedUnsupported = "unsupported"
	droppedNoStandby   = "no_standby"
	droppedYielded     = "yielded"
	droppedFailed      = "failed"
)

type metrics struct {
	requests    *prometheus.CounterVec
	bytes       *prometheus.CounterVec
	dropped     *prometheus.CounterVec
	queued      prometheus.Gauge
	queuedBytes prometheus.Gauge
	// oldest is the arrival of the oldest prompt that is queued or being sent, or nil.
	oldest atomic.Pointer[time.Time]
}

func newMetrics() *metrics {
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, labels)
	}
	return &metrics{
		requests: counter("hastate_gate_warm_sent_total", "Warming requests that a standby completed.", "group"),
		bytes: counter(
			"hastate_gate_warm_sent_bytes_total",
			"Body bytes of warming requests that a standby completed.",
			"group",
		),
		dropped: counter(
			"hastate_gate_warm_dropped_total",
			"Prompts that did not warm a standby, by reason: superseded, queue_full, "+
				"expired, overload, unbuffered, unsupported, no_standby, yielded or failed.",
			"group",
			"reason",
		),
		queued: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "hastate_gate_warm_queued_prompts",
			Help: "Prompts waiting to be sent to a standby.",
		}),
		queuedBytes: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "hastate_gate_warm_queued_bytes",
			Help: "Bytes of prompts waiting to be sent to a standby.",
		}),
	}
}

// Collectors returns the warmer's metrics, to be registered once.
func (w *Warmer) Collectors() []prometheus.Collector {
	m := w.metrics
	lag := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "hastate_gate_warm_lag_seconds",
		Help: "Age of the oldest prompt that is queued for a standby or being sent to it; 0 if there is none.",
	}, m.lag)
	return []prometheus.Collector{m.requests, m.bytes, m.dropped, m.queued, m.queuedBytes, lag}
}

func (m *metrics) drop(group, reason string) { m.dropped.WithLabelValues(group, reason).Inc() }

func (m *metrics) sent(group string, bytes int) {
	m.requests.WithLabelValues(group).Inc()
	m.bytes.WithLabelValues(group).Add(float64(bytes))
}

func (m *metrics) observe(queue, running []*job, queueBytes int64) {
	m.queued.Set(float64(len(queue)))
	m.queuedBytes.Set(float64(queueBytes))
	// Prompts start in the order of the queue, so the first of each list is its oldest.
	if pending := slices.Concat(running, queue[:min(1, len(queue))]); len(pending) > 0 {
		m.oldest.Store(new(pending[0].since))
	} else {
		m.oldest.Store(nil)
	}
}

func (m *metrics) lag() float64 {
	if oldest := m.oldest.Load(); oldest != nil {
		return time.Since(*oldest).Seconds()
	}
	return 0
}
