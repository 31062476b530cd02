// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// The runs of the overload scene: a client on an idle pool, a batch, and that client beside the batch.
const OverloadIdle, OverloadBatch, OverloadOther = "overload-idle", "overload-batch", "overload-other"

const (
	// imitatedSlots is the capacity of an imitated server.
	imitatedSlots = 16
	// The batch runs alone for overloadRamp, and then for overloadTime beside the other client. The ramp
	// is shorter than a response, so the other client meets the pool's first overload.
	overloadRamp, overloadTime = 500 * time.Millisecond, 20 * time.Second
)

// overload runs one client beside another's batch of three times the pool's capacity.
func (r *balanceRun) overload(ctx context.Context, slots, promptTokens int) error {
	other := workload{client: "other", conversations: 1, turns: 1, system: promptTokens / 6, first: promptTokens * 5 / 6}
	batch := other
	batch.client, batch.conversations = "batch", 3*hosts*slots
	// Short responses give more samples, and those of equal length would end in waves.
	other.tokens = func() int { return 2 }
	batch.tokens = func() int { return responseTokens + rand.N(responseTokens) } //nolint:gosec // not a secret
	gates := r.gates("/fair")
	for _, h := range r.Hosts { // the first request of a server and of a gate is slow
		other.run(ctx, only(h.ModelHTTP), func(n int) bool { return n < 1 })
		other.run(ctx, only(h.Gate+"/fair"), func(n int) bool { return n < 1 })
	}
	r.record(OverloadIdle, other.run(ctx, gates, func(n int) bool { return n < 10 }))

	end := time.Now().Add(overloadRamp + overloadTime)
	running := func(int) bool { return time.Now().Before(end) }
	var batched Served
	var batching sync.WaitGroup
	batching.Go(func() { batched = batch.run(ctx, gates, running) })
	err := retry.Sleep(ctx, overloadRamp)
	r.record(OverloadOther, other.run(ctx, gates, running))
	batching.Wait()
	r.record(OverloadBatch, batched)
	return err
}

// OverloadLimitMs is the other client's longest acceptable time to first token: twice that on the idle
// pool, and one wait for a place. A gate has a place for it whenever one of its own requests ends.
func OverloadLimitMs(runs map[string]Served) float64 {
	return 2*runs[OverloadIdle].FirstTokenMs + hosts*1000/runs[OverloadBatch].PerSecond
}
