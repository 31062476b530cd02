// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/storage/datadir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// connectTimeout is how long a repair waits for a member. One that has just started may be reported
// as diverged before the leader has connected to it again.
const connectTimeout = 3 * time.Second

// Repairer is the leader's part in a repair.
type Repairer struct {
	NodeID string
	Conn   Connect
	// Readmit takes a member's vote until it has caught up again. It calls check first, and reports
	// whether the member is to be a voter.
	Readmit func(ctx context.Context, id string, check func() error) (voter bool, err error)
}

// RepairMember resets a diverged member. The member loses its vote first, because a voter must not
// forget what it has acknowledged.
func (r Repairer) RepairMember(ctx context.Context, req *pb.RepairMemberRequest) (*pb.RepairMemberResponse, error) {
	id := req.GetNodeId()
	voter, err := r.Readmit(ctx, id, func() error {
		ctx, cancel := context.WithTimeout(ctx, connectTimeout)
		defer cancel()
		_, err := r.reset(ctx, id, &peerpb.ResetStateRequest{Discard: req.GetDiscard(), DryRun: true})
		return err
	})
	if err != nil {
		return nil, err
	}
	resp, err := r.reset(ctx, id, &peerpb.ResetStateRequest{Discard: req.GetDiscard()})
	if err != nil {
		return nil, &hastate.OutcomeUnknownError{Reason: fmt.Sprintf("repeat the repair (%v)", err)}
	}
	return &pb.RepairMemberResponse{KeptIn: resp.GetKeptIn(), Voter: voter}, nil
}

func (r Repairer) reset(
	ctx context.Context,
	id string,
	req *peerpb.ResetStateRequest,
) (resp *peerpb.ResetStateResponse, err error) {
	if id == r.NodeID {
		return nil, notDiverged(id)
	}
	conn, err := r.Conn(raft.ServerID(id))
	if err == nil {
		resp, err = peerpb.NewDivergenceServiceClient(conn).ResetState(ctx, req, grpc.WaitForReady(req.GetDryRun()))
	}
	if err != nil {
		// Its own code, such as UNAVAILABLE, would be taken for the leader's.
		return nil, fmt.Errorf("%w: node %s cannot be reset: %s",
			hastate.ErrPrecondition, id, hastate.Reason(hastate.FromStatus(err)))
	}
	return resp, nil
}

func notDiverged(id string) error {
	return fmt.Errorf("%w: the state of %s has not diverged: see 'hactl status'", hastate.ErrPrecondition, id)
}

// ResetState has this node reloaded without its data.
func (m *Member) ResetState(_ context.Context, req *peerpb.ResetStateRequest) (*peerpb.ResetStateResponse, error) {
	if m.cfg.Mark.Err() == nil {
		return nil, notDiverged(m.cfg.NodeID)
	}
	dir := m.cfg.Dir
	reset := &datadir.Reset{Discard: req.GetDiscard()}
	resp := &peerpb.ResetStateResponse{}
	if !reset.Discard {
		if _, err := os.Stat(dir.AsidePath()); err == nil {
			return nil, fmt.Errorf("%w: %s has the data from an earlier repair, which this one would replace: "+
				"move or delete it first; --discard deletes both", hastate.ErrPrecondition, dir.AsidePath())
		}
		if err := dir.RoomForAnotherState(); err != nil {
			return nil, fmt.Errorf("%w; --discard deletes the old data instead of keeping it", err)
		}
		if purge := dir.State.EraseBefore(); m.cfg.Erased(purge) {
			reset.Purge = purge
		}
		resp.KeptIn = dir.AsidePath()
	}
	if req.GetDryRun() {
		return resp, nil
	}

	// A founder has no admission number. Without one, it might bootstrap a new cluster.
	const lowestAdmission = 1
	if err := dir.Identity.Join(dir.Identity.ClusterID(), lowestAdmission); err != nil {
		return nil, err
	}
	if err := dir.DropAside(); err != nil {
		return nil, err
	}
	if err := m.cfg.Mark.save(reset); err != nil {
		return nil, err
	}
	m.cfg.Logger.Warn("reloading to repair the diverged state")
	m.cfg.Reload()
	return resp, nil
}
