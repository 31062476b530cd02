// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"

	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// startSpares asks each spare of a group for a trial start. That disturbs nothing, so it needs no
// record.
func (s *Server) startSpares(
	ctx context.Context,
	group string,
	req *pb.StartDrillRequest,
) (*pb.StartDrillResponse, error) {
	resp := &pb.StartDrillResponse{}
	for _, in := range s.State.Instances(group) {
		if !spare.Is(in) {
			continue
		}
		resp.Standbys = append(resp.Standbys, in.GetNodeId())
		switch {
		case req.GetDryRun():
		case in.GetNodeId() == s.NodeID:
			s.TrySpare(group)
		case !rpc.Forwarded(ctx):
			if _, err := s.forward(ctx, in.GetNodeId(), req); err != nil {
				return nil, err
			}
		}
	}
	if len(resp.GetStandbys()) == 0 {
		return nil, refused("the group has no spares")
	}
	return resp, nil
}
