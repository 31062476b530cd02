// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// limitMemory tells the Go runtime how much memory the process may use, unless GOMEMLIMIT does. The
// garbage collector then works harder near that limit, and the gate sizes its buffers by it.
func limitMemory() {
	if limit := memoryLimit(memlimit.FromCgroup, memlimit.FromSystem); limit > 0 && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetMemoryLimit(limit)
	}
}

// memoryLimit returns 90% of the lowest known limit, or 0. The rest is for the binary and mapped
// files.
func memoryLimit(sources ...memlimit.Provider) (lowest int64) {
	for _, source := range sources {
		bytes, err := source()
		//nolint:gosec // it is bounded
		if limit := int64(min(bytes, 1<<60) / 10 * 9); err == nil && limit > 0 && (lowest == 0 || limit < lowest) {
			lowest = limit
		}
	}
	return lowest
}
