// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// awaitSwitchover finds out how a switchover ended whose response was lost, as when stalled disks
// depose the leader. It returns lost if ctx ends first, or if a working cluster shows no sign of
// it.
func awaitSwitchover(
	ctx context.Context,
	c *client.Client,
	req *pb.SwitchoverRequest,
	before *pb.Group,
	lost error,
) (*pb.SwitchoverResponse, error) {
	const interval, maxUnchanged = 250 * time.Millisecond, 12
	unchanged := 0
	for retry.Sleep(ctx, interval) == nil {
		now, err := groupNow(ctx, c, req.GetGroup(), pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
		g := now.GetGroup()
		switch {
		case err != nil || now.GetDrain() != nil || g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING:
			unchanged = 0
		case g.GetEpoch() == before.GetEpoch():
			unchanged++
			if unchanged == maxUnchanged {
				return nil, fmt.Errorf("%w; %s is still the primary", lost, g.GetHolder())
			}
		case g.GetHolder() == before.GetHolder() || req.GetTo() != "" && g.GetHolder() != req.GetTo():
			return nil, fmt.Errorf("%w: it was interrupted, and %s is the primary",
				hastate.ErrPrecondition, g.GetHolder())
		default:
			history, err := callOn(ctx, c, client.Repeatable,
				unary(pb.NewGroupServiceClient, pb.GroupServiceClient.History, &pb.HistoryRequest{
					Group: req.GetGroup(),
					Limit: 1,
				}))
			if all := history.GetTransitions(); err == nil && len(all) > 0 && all[0].GetEpoch() == g.GetEpoch() {
				return &pb.SwitchoverResponse{Header: history.GetHeader(), Transition: all[0]}, nil
			}
		}
	}
	return nil, lost
}
