// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"testing"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (memberSide) FeatureLevels() *pb.FeatureLevels { return nil }

func (memberSide) LevelWarnings() []string { return nil }

func (memberSide) Upgrade(context.Context, *pb.UpgradeClusterRequest) (*pb.UpgradeClusterResponse, error) {
	return &pb.UpgradeClusterResponse{Level: feature.Highest}, nil
}

func TestUpgradeCluster_FollowerCatchesUpBeforeItReplies(t *testing.T) {
	leader, follower := newRig(t, "n1"), newRig(t, "n2")
	follower.follow(leader, "n1")
	server := &featureServer{s: follower.services}
	if _, err := server.UpgradeCluster(timed(t), &pb.UpgradeClusterRequest{}); err != nil || follower.reads != 1 {
		t.Errorf("error %v after %d linearizable reads, want 1", err, follower.reads)
	}
}
