// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"strings"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (memberSide) FeatureLevels() *pb.FeatureLevels { return nil }

func (memberSide) Upgrade(context.Context, *pb.UpgradeClusterRequest) (*pb.UpgradeClusterResponse, error) {
	return &pb.UpgradeClusterResponse{Level: feature.Highest}, nil
}

// laggingNode learns the leader's feature level only through a linearizable read.
type laggingNode struct {
	State
	Reader
	applied, committed uint32
	err                error
}

func (n *laggingNode) FeatureLevel() uint32 { return n.applied }

func (n *laggingNode) Read(context.Context) error {
	n.applied = n.committed
	return n.err
}

func TestRequireLevel(t *testing.T) {
	require := func(n *laggingNode) error {
		return (&Services{cfg: Config{State: n, Reader: n}}).requireLevel(t.Context(), feature.Level2, "purging")
	}
	if err := require(&laggingNode{applied: 1, committed: 2}); err != nil {
		t.Errorf("a node that has not applied the level yet: %v", err)
	}
	wantIs(t, require(&laggingNode{applied: 1, committed: 1, err: hastate.ErrNoLeader}), hastate.ErrNoLeader)
	err := require(&laggingNode{applied: 1, committed: 1})
	wantIs(t, err, hastate.ErrPrecondition)
	if !strings.Contains(err.Error(), "hactl cluster upgrade") {
		t.Error(err)
	}
}

func TestUpgradeCluster_FollowerCatchesUpBeforeItReplies(t *testing.T) {
	leader, follower := newRig(t, "n1"), newRig(t, "n2")
	follower.follow(leader, "n1")
	server := &featureServer{s: follower.services}
	if _, err := server.UpgradeCluster(timed(t), &pb.UpgradeClusterRequest{}); err != nil || follower.reads != 1 {
		t.Errorf("error %v after %d linearizable reads, want 1", err, follower.reads)
	}
}
