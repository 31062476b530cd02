// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// raiseTimeout bounds RaiseToBaseline.
const raiseTimeout = 10 * time.Second

type featureServer struct {
	pb.UnimplementedFeatureServiceServer
	s *Services
}

func (x *featureServer) UpgradeCluster(
	ctx context.Context,
	req *pb.UpgradeClusterRequest,
) (*pb.UpgradeClusterResponse, error) {
	return atLeader(ctx, x.s, func(ctx context.Context) (*pb.UpgradeClusterResponse, error) {
		return x.s.cfg.Membership.Upgrade(ctx, req)
	}, func(ctx context.Context, conn *grpc.ClientConn) (*pb.UpgradeClusterResponse, error) {
		resp, err := pb.NewFeatureServiceClient(conn).UpgradeCluster(ctx, req)
		if err == nil {
			// This node audits the call, and stores audit entries only once it has applied the
			// level.
			_ = x.s.confirm(ctx) // the upgrade has succeeded either way
		}
		return resp, err
	})
}

// RaiseToBaseline has the leader raise the cluster to feature.Baseline.
func (s *Services) RaiseToBaseline(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	server := featureServer{s: s}
	_, err := server.UpgradeCluster(ctx, &pb.UpgradeClusterRequest{Level: feature.Baseline})
	return err
}
