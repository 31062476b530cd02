// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RepairFunc repairs a member. It is called on the leader.
type RepairFunc func(context.Context, *pb.RepairMemberRequest) (*pb.RepairMemberResponse, error)

type repairServer struct {
	pb.UnimplementedRepairServiceServer
	s      *Services
	repair RepairFunc
}

// RepairServer returns the RepairService, which forwards its calls to the leader.
func (s *Services) RepairServer(repair RepairFunc) pb.RepairServiceServer {
	return repairServer{s: s, repair: repair}
}

func (x repairServer) RepairMember(ctx context.Context, req *pb.RepairMemberRequest) (*pb.RepairMemberResponse, error) {
	return atLeader(ctx, x.s,
		func(ctx context.Context) (*pb.RepairMemberResponse, error) { return x.repair(ctx, req) },
		func(ctx context.Context, conn *grpc.ClientConn) (*pb.RepairMemberResponse, error) {
			return pb.NewRepairServiceClient(conn).RepairMember(ctx, req)
		})
}
