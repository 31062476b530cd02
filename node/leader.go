// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/coordinate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	expireInterval = 500 * time.Millisecond
	maxExpire      = 1000
)

// lead does everything that only the leader does, for one term.
func (n *Node) lead(ctx context.Context, term uint64) error {
	coordinator, err := coordinate.New(coordinate.Config{
		NodeID:        n.cfg.NodeID,
		Term:          term,
		Nominations:   &n.nominations,
		State:         n.machine,
		StoredAt:      n.dir.Log.StoredAt,
		LoggedBy:      n.dir.Found.LoggedBy,
		Promises:      n.promises,
		FeatureLevel:  n.machine.FeatureLevel,
		LastModel:     n.lastModels.of,
		WeightsDiffer: n.weightsDiffer,
		OffSite:       n.members.OffSite,
		Proposer:      n.proposer,
		Peers:         peers{n},
		Profile:       n.cfg.Profile,
		Clock:         n.cfg.Clock,
		Logger:        n.log,
	})
	if err != nil {
		return err
	}
	n.coordinator.Store(coordinator)
	defer n.coordinator.Store(nil)
	return n.tasks.RunLeader(ctx)
}

// ensureCluster writes the ID and the feature level of a new cluster. It runs before the leader
// confirms reads, so no client sees the cluster without its level.
func (n *Node) ensureCluster(ctx context.Context) error {
	if err := n.members.Found(ctx, n.dir.Identity.ClusterID()); err != nil {
		return err
	}
	if mine := n.dir.Identity.ClusterID(); mine != n.machine.ClusterID() && ctx.Err() == nil {
		return fmt.Errorf("cluster id is %q on disk but %q in the log: this data directory mixes files of two clusters",
			mine, n.machine.ClusterID())
	}
	return nil
}

// expire proposes the removal of sessions and writers whose time has passed, late and
// never early, and moves the age of the state on, from which the next leader knows for how
// long they have been idle.
func (n *Node) expire(ctx context.Context) error {
	n.expiry.Reset(ctx, n.cfg.Clock.Now())
	defer n.expiry.Stop()
	for retry.Sleep(ctx, clock.InAligned(expireInterval)) == nil {
		for {
			next := n.expiry.Next(n.cfg.Clock.Now(), maxExpire)
			if next == nil || !n.proposeExpiry(ctx, next) {
				break
			}
		}
	}
	return nil
}

// proposeExpiry reports whether the command was applied. What was not is proposed again.
func (n *Node) proposeExpiry(ctx context.Context, cmd *pb.Command) bool {
	_, err := n.proposer.Propose(ctx, cmd)
	if err != nil && ctx.Err() == nil && !errors.Is(err, hastate.ErrNotLeader) && !errors.Is(err, hastate.ErrNoLeader) {
		n.log.Warn("cannot propose an expiry; will retry", "error", err)
	}
	return err == nil
}
