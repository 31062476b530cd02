// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

func TestMemoryLimit(t *testing.T) {
	none := func() (uint64, error) { return 0, memlimit.ErrNoLimit }
	for name, c := range map[string]struct {
		cgroup, host memlimit.Provider
		want         int64
	}{
		"container":            {memlimit.Limit(1000), memlimit.Limit(8000), 900},
		"no cgroup limit":      {none, memlimit.Limit(8000), 7200},
		"limit above the host": {memlimit.Limit(1<<64 - 1), memlimit.Limit(8000), 7200},
		"unknown":              {none, none, 0},
	} {
		if got := memoryLimit(c.cgroup, c.host); got != c.want {
			t.Errorf("%s: %d, want %d", name, got, c.want)
		}
	}
}
