// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"math"
	"strconv"
	"testing"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/metrictest"
)

func TestMetrics_MoveOnceAndIgnoreWhatDoesNotFit(t *testing.T) {
	var app, member Metrics
	histogram := func(m *Metrics) *Metric { return m.Histogram("h", "help", []float64{1, 2}, "group") }
	histogram(&member).Add(1, "g")
	histogram(&app).Add(1.5, "g")
	histogram(&app).Add(9, "g\xff")
	member.Merge(app.Take())
	member.Merge(app.Take())

	labels := []string{"g"}
	buckets := []uint64{1, 1, 1}
	member.Merge([]*peerpb.MetricIncrease{
		{Name: "unknown", Labels: labels, Buckets: buckets},
		{Name: "h", Labels: []string{"g", "", "", "", "x"}, Buckets: buckets},
		{Name: "h", Labels: labels, Buckets: []uint64{1, 1, 1, 1}},
		{Name: "h", Labels: labels, Buckets: []uint64{1 << 60, 0, 0}},
		{Name: "h", Labels: labels, Buckets: buckets, Sum: -1},
		{Name: "h", Labels: labels, Buckets: buckets, Sum: math.NaN()},
	})
	metrictest.Expect(t, metrictest.Scrape(t, histogram(&member)), map[string]float64{
		`h_bucket{group="g",le="1"}`: 1,
		`h_bucket{group="g",le="2"}`: 2,
		`h_count{group="g"}`:         3,
		`h_sum{group="g"}`:           11.5,
	})
}

func TestMetrics_SeriesAreBounded(t *testing.T) {
	var m Metrics
	counter := m.Counter("c_total", "help", "key")
	for i := range maxSeries + 5 {
		counter.Add(1, strconv.Itoa(i))
	}
	metrictest.Expect(t, metrictest.Scrape(t, counter), map[string]float64{`c_total{key="other"}`: 5})
	if taken, left := len(m.Take()), len(counter.series); taken != maxTaken || taken+left != maxSeries+1 {
		t.Errorf("took %d series and left %d", taken, left)
	}
}
