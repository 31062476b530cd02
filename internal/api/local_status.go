// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// LocalStatus is ClusterService.Status for callers inside this node. It checks no role.
func (s *Services) LocalStatus(ctx context.Context, req *pb.StatusRequest) (*pb.StatusResponse, error) {
	return (&clusterServer{s: s}).Status(ctx, req)
}

// PassiveStatus is the status of the whole cluster, for which no node tests its connections.
func (s *Services) PassiveStatus(ctx context.Context) (*pb.StatusResponse, error) {
	return s.status(ctx, &pb.StatusRequest{AskOthers: true}, false)
}
