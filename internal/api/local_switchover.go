// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// LocalSwitchover is GroupService.Switchover for callers inside this node. It checks no role.
func (s *Services) LocalSwitchover(ctx context.Context, req *pb.SwitchoverRequest) (*pb.SwitchoverResponse, error) {
	return (&groupServer{s: s}).Switchover(ctx, req)
}
