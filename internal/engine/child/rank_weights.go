// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"sync"

	"github.com/hastate/hastate/internal/engine/weights/watcher"
	"github.com/hastate/hastate/internal/peerpb"
)

// Each rank loads its own host's copy of the weights, so all copies decide a server's answers.

// WorkersWeights implements watcher.Launcher.
func (a *attached) WorkersWeights(ctx context.Context, kind string) []string {
	c := a.child
	c.mu.Lock()
	send := c.head.node.Order
	c.mu.Unlock()
	if send == nil {
		return nil
	}

	fingerprints := make([]string, len(c.cfg.Workers))
	var calls sync.WaitGroup
	for i, worker := range c.cfg.Workers {
		calls.Go(func() {
			state, err := send(ctx, worker.NodeID, &peerpb.OrderRankRequest{IdentifyWeightsOf: kind})
			if err != nil {
				c.log.Warn("cannot identify a worker's weights", "host", worker.Host, "error", err)
			}
			fingerprints[i] = state.GetWeights()
		})
	}
	calls.Wait()
	return fingerprints
}

// Weights implements adapter.Rank.
func (c *Child) Weights(ctx context.Context, kind string) string {
	c.mu.Lock()
	l := c.now
	c.mu.Unlock()
	if l == nil {
		return ""
	}
	return watcher.OfWorker(ctx, kind, l.keeper.Pid, l.command)
}
