// SPDX-License-Identifier: Apache-2.0

package clustermetrics

import (
	"os"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/storage/datadir"
)

// Storage returns the metrics of a data directory. None of them reads a file's contents.
func Storage(dir *datadir.Dir) []prometheus.Collector {
	gauge := func(name, help string, read func() int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: name,
			Help: help,
		}, func() float64 { return float64(read()) })
	}
	return []prometheus.Collector{
		dir.Log.SyncLatency(),
		gauge("hastate_log_bytes", "Size of the retained Raft log entries.", dir.Log.Bytes),
		gauge("hastate_sessions", "Sessions in the state, of all groups.", func() int64 {
			return int64(dir.State.SessionCount())
		}),
		gauge(
			"hastate_state_bytes",
			"Size of the state file, including its free pages; 0 if it is missing.",
			func() int64 {
				info, err := os.Stat(dir.File(datadir.StateFile))
				if err != nil {
					return 0
				}
				return info.Size()
			},
		),
	}
}
