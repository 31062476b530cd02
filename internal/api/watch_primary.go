// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxPrimaryWatch is the longest deadline of WatchPrimary.
const maxPrimaryWatch = time.Minute

// WatchPrimary confirms each change with a quorum before it sends it. So a client never goes back
// to a former primary, and a node that is cut off ends the call instead of reporting a vacancy.
func (x *groupServer) WatchPrimary(req *pb.WatchPrimaryRequest, stream pb.GroupService_WatchPrimaryServer) error {
	ctx := stream.Context()
	if deadline, ok := ctx.Deadline(); !ok || time.Until(deadline) > maxPrimaryWatch {
		return invalid("WatchPrimary needs a deadline of at most %v, or a frozen node would keep you waiting: "+
			"set one such as 2s (grpcurl -max-time 2), and call the next node whenever the call ends", maxPrimaryWatch)
	}

	var sent *pb.WatchPrimaryResponse
	for {
		g, _, err := x.s.group(ctx, req.GetGroup(), pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
		if err != nil {
			return err
		}
		if now := x.s.servingPrimary(g); !proto.Equal(now, sent) {
			sent = now
			res := proto.CloneOf(now)
			if res.GetNodeId() != "" {
				res.Gates = x.s.gateURLs(ctx, res.GetNodeId())
			}
			if err := stream.Send(res); err != nil {
				return err
			}
		}
		if err := x.s.awaitOtherPrimary(ctx, g.GetName(), sent); err != nil {
			return err
		}
	}
}

// servingPrimary returns a group's primary without the gates, or an empty response.
func (s *Services) servingPrimary(g *pb.Group) *pb.WatchPrimaryResponse {
	p := s.primaryOf(g)
	if p.GetNodeId() == "" || p.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
		return &pb.WatchPrimaryResponse{}
	}
	return &pb.WatchPrimaryResponse{NodeId: p.GetNodeId(), Address: p.GetAddress(), Epoch: p.GetEpoch()}
}

// awaitOtherPrimary returns when this node's own state no longer has the known primary, or no
// longer has the group.
func (s *Services) awaitOtherPrimary(ctx context.Context, group string, known *pb.WatchPrimaryResponse) error {
	feed, err := s.cfg.State.SubscribeGroups(s.cfg.State.Revision())
	if err != nil {
		return err
	}
	defer feed.Close()

	for {
		if err := s.inTouch(); err != nil {
			return err
		}
		g, exists := s.cfg.State.Group(group)
		if !exists || !proto.Equal(s.servingPrimary(g), known) {
			return nil
		}
		// A lease runs out without an event.
		_, err := next(ctx, feed, time.Now().Add(s.cfg.Profile.Renew))
		if errors.Is(err, hastate.ErrCompacted) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("watch the primary: %w", err)
		}
	}
}
