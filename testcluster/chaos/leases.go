// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// waitFullLeases waits until each primary has a lease that no earlier fault has shortened. A
// primary keeps its lease through an election only if it was renewing until then. Whatever is
// still wrong after the timeout is left to the checks.
func (s *stage) waitFullLeases(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// A lease counts from when its renewal was sent, and the fault may have delayed the next one.
	const renewals = 2

	last := map[string]uint64{}
	seen := map[string]int{}
	for retry.Sleep(ctx, lookEvery) == nil {
		groups, _, err := s.records(ctx)
		if err != nil {
			continue
		}
		allFull := true
		for _, name := range s.groups {
			index := groups[name].GetLastRenew()
			if before, ok := last[name]; ok && index != before {
				seen[name]++
			}
			last[name] = index
			allFull = allFull && seen[name] >= renewals
		}
		if allFull {
			return
		}
	}
}
