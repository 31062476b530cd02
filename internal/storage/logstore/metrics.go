// SPDX-License-Identifier: Apache-2.0

package logstore

import "github.com/prometheus/client_golang/prometheus"

func newSyncLatency() prometheus.Histogram {
	return prometheus.NewHistogram(prometheus.HistogramOpts{
		Name: "hastate_log_fsync_seconds", Help: "Time to write and sync one batch of Raft log entries.",
		Buckets: []float64{.00025, .0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 5},
	})
}

// SyncLatency returns the histogram of the durations of appends.
func (s *Store) SyncLatency() prometheus.Collector { return s.syncLatency }
