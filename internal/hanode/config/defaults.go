// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/node"
)

// Default returns the options of a node without a file, variables or flags.
func Default() Options {
	return Options{
		Listen: "127.0.0.1:7001", HTTPListen: "127.0.0.1:7101", Gate: defaultGateOptions(), Join: []string{},
		Profile: election.Lan.Name, Nice: -10,
		Snapshot: Snapshot{
			Interval:  node.DefaultSnapshotPolicy.Interval,
			Threshold: node.DefaultSnapshotPolicy.Threshold,
			Trailing:  node.DefaultSnapshotPolicy.Trailing,
			LogBytes:  node.DefaultSnapshotPolicy.LogBytes,
		},
		Log: Log{Level: "info", Format: "text"}, Instances: []Instance{},
		Child: defaultChildOptions(), Backup: Backup{Recipients: []string{}},
	}
}

func defaultChildOptions() Child {
	return Child{
		Command: []string{}, Restart: RestartAlways, Crashes: child.DefaultCrashes, Window: child.DefaultWindow,
		StopTimeout: child.DefaultStopTimeout, LogBytes: 64 << 20, SpareGPUs: []string{},
		Workers: []Worker{}, Head: Head{Variables: []string{}},
		Check: []string{},
	}
}
