// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/cluster/discovery"
	"github.com/hastate/hastate/internal/state/feature"
)

const (
	// raiseInterval is how often a node checks whether the level can rise. maxRaiseInterval is what
	// that grows to while the leader refuses.
	raiseInterval    = 100 * time.Millisecond
	maxRaiseInterval = 10 * time.Second
)

// refuseOlderMembers runs before Raft starts, so that a refusal leaves the data as it was.
func (n *Node) refuseOlderMembers() error {
	return discovery.RefuseOlderMembers(context.Background(), discovery.Config{
		NodeID:         n.cfg.NodeID,
		Advertise:      n.advertise,
		Version:        n.cfg.Version,
		Dial:           n.cfg.dialOptions(),
		AllowPlaintext: n.cfg.AllowPlaintext,
		Dir:            n.dir,
		Generation:     n.generation,
	})
}

// raiseFeatureLevel asks the leader for feature.Baseline as soon as all members support it. Every
// node asks, because the leader is upgraded last and may not raise the level by itself.
func (n *Node) raiseFeatureLevel(ctx context.Context) error {
	refused := retry.Backoff{First: raiseInterval, Max: maxRaiseInterval, Jitter: true}
	for ctx.Err() == nil && n.machine.FeatureLevel() < feature.Baseline {
		pause := raiseInterval
		if n.members.ReadyForBaseline() {
			if err := n.services.RaiseToBaseline(ctx); err != nil {
				n.log.Info("cannot raise the feature level yet; will retry", "error", err)
				pause = refused.Next()
			}
		}
		_ = retry.Sleep(ctx, pause) // the loop ends with ctx
	}
	return nil
}
