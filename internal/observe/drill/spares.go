// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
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
	if req.GetReserveNodeId() != "" {
		return s.reserveSpare(ctx, group, req)
	}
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

// reserveSpare has one spare serve for a planned change.
func (s *Server) reserveSpare(
	ctx context.Context,
	group string,
	req *pb.StartDrillRequest,
) (*pb.StartDrillResponse, error) {
	node := req.GetReserveNodeId()
	length := time.Duration(req.GetReserveMs()) * time.Millisecond
	record, _ := s.State.Instance(group, node)
	resp := &pb.StartDrillResponse{Standbys: []string{node}}
	switch {
	case length > spare.MaxReserveTime:
		return nil, fmt.Errorf("%w: a spare can be reserved for at most %v", hastate.ErrInvalid, spare.MaxReserveTime)
	case !spare.Is(record):
		return nil, refused(fmt.Sprintf("node %.128q has no spare of the group", node))
	case req.GetDryRun():
	case node == s.NodeID:
		resp.Spare = s.ReserveSpare(group, length)
	case !rpc.Forwarded(ctx):
		return s.forward(ctx, node, req)
	}
	return resp, nil
}
