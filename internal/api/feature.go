// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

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
		// An older leader reports its own highest level as the last one.
		stuck := err == nil &&
			req.GetLevel() == 0 &&
			resp.GetPreviousLevel() == resp.GetLevel() &&
			resp.GetLevel() < feature.Highest
		if stuck || status.Code(err) == codes.Unimplemented {
			leader, _ := x.s.leader()
			return nil, hastate.ToStatus(fmt.Errorf("%w: cannot upgrade the feature level: "+
				"the leader %s supports only level %d: upgrade every member first",
				hastate.ErrPrecondition, leader, feature.Of(resp.GetLevel())))
		}
		if err == nil {
			// This node audits the call, and stores audit entries only once it has applied the
			// level.
			_ = x.s.confirm(ctx) // the upgrade has succeeded either way
		}
		return resp, err
	})
}

// requireLevel refuses a request that needs a higher feature level than the cluster has. It catches
// up with the leader before it refuses, because this node may not have applied the level yet.
func (s *Services) requireLevel(ctx context.Context, needed uint32, what string) error {
	if s.cfg.State.FeatureLevel() >= needed {
		return nil
	}
	if err := s.cfg.Reader.Read(ctx); err != nil {
		return err
	}
	return feature.Require(s.cfg.State.FeatureLevel(), needed, what)
}
