// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// The runs of the overload scene: a client on an idle pool, a batch, and that client beside the batch.
const OverloadIdle, OverloadBatch, OverloadOther = "overload-idle", "overload-batch", "overload-other"

const (
	// poolSlots is the capacity of the three imitated servers.
	poolSlots = 48
	// The batch runs alone for overloadRamp, and then for overloadTime beside the other client.
	overloadRamp, overloadTime = 3 * time.Second, 20 * time.Second
)

// overload runs one client beside another's batch of three times the pool's capacity.
func (r *balanceRun) overload(ctx context.Context) error {
	other := workload{client: "other", conversations: 1, turns: 1, system: 200, first: 1000}
	batch := other
	batch.client, batch.conversations = "batch", 3*poolSlots
	gates := r.gates("/fair")
	r.record(OverloadIdle, other.run(ctx, gates, func(n int) bool { return n < 5 }))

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
