// SPDX-License-Identifier: Apache-2.0

// Package metrictest lets tests read Prometheus collectors.
package metrictest

import (
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// Scrape returns each sample by its series in the text format, such as `name{a="x",b="y"}`.
func Scrape(t testing.TB, collectors ...prometheus.Collector) map[string]float64 {
	t.Helper()
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(collectors...)
	w := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	if w.Code != http.StatusOK {
		t.Fatal(w.Body)
	}
	samples := map[string]float64{}
	for line := range strings.Lines(w.Body.String()) {
		if !strings.HasPrefix(line, "#") {
			i := strings.LastIndexByte(line, ' ')
			value, err := strconv.ParseFloat(strings.TrimSpace(line[i:]), 64)
			if err != nil {
				t.Fatal(err)
			}
			samples[line[:i]] = value
		}
	}
	return samples
}

// Absent is the wanted value of a series that must not exist.
const Absent = -1

// Expect fails the test unless the series have the wanted values.
func Expect(t testing.TB, samples, want map[string]float64) {
	t.Helper()
	for series, value := range want {
		got, ok := samples[series]
		if !ok {
			got = Absent
		}
		if got != value {
			t.Errorf("%s = %v, want %v (%d: absent)", series, got, value, Absent)
		}
	}
}
