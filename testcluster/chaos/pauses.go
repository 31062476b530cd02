// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/testutil/chaos/record"
)

// pauseInterval is how often the rig checks that it still gets a CPU.
const pauseInterval = 10 * time.Millisecond

// pauseMeter records when the machine has kept the rig from running. The nodes' own counts would
// not do, because a fault or a bug can raise those.
type pauseMeter struct {
	mu     sync.Mutex
	pauses []record.Pause
}

// watch records each pause of at least the given length, until ctx ends.
func (m *pauseMeter) watch(ctx context.Context, now func() clock.Instant, shortest time.Duration) {
	last := now()
	for retry.Sleep(ctx, pauseInterval) == nil {
		pause := record.Pause{From: last.Add(pauseInterval), Until: now()}
		last = pause.Until
		if pause.Until.Sub(pause.From) >= shortest {
			m.mu.Lock()
			m.pauses = append(m.pauses, pause)
			m.mu.Unlock()
		}
	}
}

// recorded returns the pauses so far.
func (m *pauseMeter) recorded() []record.Pause {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.pauses)
}
