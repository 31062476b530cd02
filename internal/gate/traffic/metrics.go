// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"math"
	"slices"
	"sort"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/peerpb"
)

const (
	// maxSeries bounds the series of one metric. Further ones share a series whose labels are all
	// overflowLabel.
	maxSeries     = 4096
	overflowLabel = "other"
	maxLabels     = 4
	maxLabelBytes = 256
	// maxTaken bounds the series in one report. The rest wait for the next.
	maxTaken = 1024
)

// Metrics are counters and histograms whose increases can move to another process, which those of
// the Prometheus library cannot. An application gate takes them, and a member adds them to its own.
// Gates of different releases do so, so a metric's labels and buckets never change.
//
// The zero value is ready, and safe for concurrent use.
type Metrics struct {
	mu     sync.Mutex
	byName map[string]*Metric
}

// Metric is a counter or a histogram, and a prometheus.Collector.
type Metric struct {
	desc   *prometheus.Desc
	labels int
	// bounds are the upper bounds of the buckets, and nil for a counter.
	bounds []float64

	mu     sync.Mutex
	series map[labelValues]*series
}

type labelValues [maxLabels]string

type series struct {
	sum float64
	// buckets has one more element than Metric.bounds, and is empty for a counter.
	buckets []uint64
}

// Counter returns the counter with that name, which it creates at the first call.
func (m *Metrics) Counter(name, help string, labels ...string) *Metric {
	return m.Histogram(name, help, nil, labels...)
}

// Histogram returns the histogram with that name, which it creates at the first call.
func (m *Metrics) Histogram(name, help string, bounds []float64, labels ...string) *Metric {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byName == nil {
		m.byName = map[string]*Metric{}
	}
	if m.byName[name] == nil {
		m.byName[name] = &Metric{
			desc:   prometheus.NewDesc(name, help, labels, nil),
			labels: len(labels),
			bounds: bounds,
			series: map[labelValues]*series{},
		}
	}
	return m.byName[name]
}

// Take removes and returns what the metrics have counted.
func (m *Metrics) Take() (taken []*peerpb.MetricIncrease) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, metric := range m.byName {
		metric.mu.Lock()
		for labels, s := range metric.series {
			if len(taken) == maxTaken {
				break
			}
			taken = append(taken, &peerpb.MetricIncrease{
				Name:    name,
				Labels:  labels[:metric.labels],
				Sum:     s.sum,
				Buckets: s.buckets,
			})
			delete(metric.series, labels)
		}
		metric.mu.Unlock()
	}
	return taken
}

// Merge adds what another process has taken. It skips increases that fit none of the metrics, such
// as those of a newer release.
func (m *Metrics) Merge(increases []*peerpb.MetricIncrease) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, increase := range increases {
		if metric := m.byName[increase.GetName()]; metric != nil && metric.fits(increase) {
			metric.merge(increase)
		}
	}
}

func (m *Metric) fits(increase *peerpb.MetricIncrease) bool {
	const most = math.MaxUint32
	plausible := increase.GetSum() >= 0 && increase.GetSum() <= most // false for NaN
	return plausible &&
		len(increase.GetLabels()) == m.labels &&
		len(increase.GetBuckets()) == m.bucketCount() &&
		!slices.ContainsFunc(increase.GetBuckets(), func(count uint64) bool { return count > most })
}

func (m *Metric) bucketCount() int {
	if m.bounds == nil {
		return 0
	}
	return len(m.bounds) + 1
}

func (m *Metric) merge(increase *peerpb.MetricIncrease) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.find(increase.GetLabels())
	s.sum += increase.GetSum()
	for i, count := range increase.GetBuckets() {
		s.buckets[i] += count
	}
}

// Add increases a counter, or adds an observation to a histogram.
func (m *Metric) Add(value float64, labels ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := m.find(labels)
	s.sum += value
	if m.bounds != nil {
		s.buckets[sort.SearchFloat64s(m.bounds, value)]++
	}
}

// Declare creates a series before its first event, which rate() and increase() would otherwise miss.
func (m *Metric) Declare(labels ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.find(labels)
}

// find returns a series, which it creates if necessary. The caller holds mu.
func (m *Metric) find(labels []string) *series {
	var key labelValues
	copy(key[:], labels)
	if s := m.series[key]; s != nil {
		return s
	}

	for i, label := range labels {
		key[i] = input.Clean(label, maxLabelBytes)
	}
	if m.series[key] == nil && len(m.series) >= maxSeries {
		for i := range labels {
			key[i] = overflowLabel
		}
	}
	if m.series[key] == nil {
		m.series[key] = &series{buckets: make([]uint64, m.bucketCount())}
	}
	return m.series[key]
}

// Describe implements prometheus.Collector.
func (m *Metric) Describe(to chan<- *prometheus.Desc) { to <- m.desc }

// Collect implements prometheus.Collector.
func (m *Metric) Collect(to chan<- prometheus.Metric) {
	// Requests must not wait for a scrape, so it gets a copy.
	m.mu.Lock()
	copies := make(map[labelValues]series, len(m.series))
	for labels, s := range m.series {
		copies[labels] = series{sum: s.sum, buckets: slices.Clone(s.buckets)}
	}
	m.mu.Unlock()

	for labels, s := range copies {
		to <- m.export(labels[:m.labels], s)
	}
}

func (m *Metric) export(labels []string, s series) prometheus.Metric {
	if m.bounds == nil {
		return prometheus.MustNewConstMetric(m.desc, prometheus.CounterValue, s.sum, labels...)
	}
	var count uint64
	cumulative := make(map[float64]uint64, len(m.bounds))
	for i, bound := range m.bounds {
		count += s.buckets[i]
		cumulative[bound] = count
	}
	count += s.buckets[len(m.bounds)]
	return prometheus.MustNewConstHistogram(m.desc, count, s.sum, cumulative, labels...)
}
