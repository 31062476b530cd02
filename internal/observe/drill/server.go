// SPDX-License-Identifier: Apache-2.0

// Package drill injects a fault into a live group and checks that the group recovers.
//
// The primary's node runs the drill, so the drill does not depend on its caller. A replicated
// record excludes other drills, marks the history and holds the result. A fault exists only in the
// memory of that node, so it cannot outlast the node's process.
package drill

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Restarter is an instance whose model server this node can kill, and then starts again.
type Restarter interface {
	KillAndRestart(ctx context.Context, reason string) error
}

// Server is the DrillService. Run must be running for a drill to make progress.
type Server struct {
	pb.UnimplementedDrillServiceServer
	NodeID    string
	State     *fsm.Machine
	Isolation *Isolation
	// Restarters are the local model servers that are children of this node, by group.
	Restarters map[string]Restarter
	// Read returns when the local state has every acknowledged write.
	Read       func(context.Context) error
	Propose    func(context.Context, *pb.Command) (*pb.Result, error)
	Conn       func(raft.ServerID) (*grpc.ClientConn, error)
	Status     func(context.Context, *pb.StatusRequest) (*pb.StatusResponse, error)
	Switchover func(context.Context, *pb.SwitchoverRequest) (*pb.SwitchoverResponse, error)
	// TrySpare has the local spare of a group started once.
	TrySpare func(group string)
	// ReserveSpare has it serve for a time, and returns its status.
	ReserveSpare func(group string, length time.Duration) *pb.Spare

	// mu is held while a start is proposed, so that Run does not see a record before its plan.
	mu       sync.Mutex
	accepted *plan
}

// StartDrill checks the preconditions on the primary's node, and starts the drill there.
func (s *Server) StartDrill(ctx context.Context, req *pb.StartDrillRequest) (*pb.StartDrillResponse, error) {
	if req.GetStartSpares() {
		return s.startSpares(ctx, cmp.Or(req.GetGroup(), hastate.DefaultGroup), req)
	}
	_, known := pb.DrillFault_name[int32(req.GetFault())]
	if !known || req.GetFault() == pb.DrillFault_DRILL_FAULT_UNSPECIFIED {
		return nil, fmt.Errorf("%w: the fault must be switchover, kill-server or isolate-node", hastate.ErrInvalid)
	}
	if err := s.Read(ctx); err != nil {
		return nil, err
	}
	name := cmp.Or(req.GetGroup(), hastate.DefaultGroup)
	g, found := s.State.Group(name)
	if !found {
		return nil, fmt.Errorf("group %.128q %w", name, hastate.ErrNotFound)
	}
	switch conflict := state.DrillConflict(s.State.Drill(), s.isMember); {
	case conflict != "":
		return nil, refused(conflict)
	case g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING || g.GetRevoked():
		return nil, refused("the group has no serving primary")
	case req.GetIfEpoch() != 0 && req.GetIfEpoch() != g.GetEpoch(), g.GetHolder() != s.NodeID && rpc.Forwarded(ctx):
		return nil, refused("the primary has changed")
	case g.GetHolder() != s.NodeID:
		return s.forward(ctx, g.GetHolder(), req)
	}
	p, err := s.prepare(ctx, g, req.GetFault())
	if err != nil {
		return nil, err
	}
	if !req.GetDryRun() {
		s.mu.Lock()
		defer s.mu.Unlock()
		p.drill.Id, err = s.record(ctx, p.drill)
		if err != nil {
			return nil, err
		}
		s.accepted = p
	}
	return &pb.StartDrillResponse{Drill: p.drill, Standbys: p.standbys}, nil
}

// GetDrill returns the newest drill and the transition that it caused.
func (s *Server) GetDrill(ctx context.Context, _ *pb.GetDrillRequest) (*pb.GetDrillResponse, error) {
	if err := s.Read(ctx); err != nil {
		return nil, err
	}
	d := s.State.Drill()
	if d == nil {
		return nil, fmt.Errorf("drill %w: none has run in this cluster", hastate.ErrNotFound)
	}
	return &pb.GetDrillResponse{Drill: d, Transition: s.transition(d)}, nil
}

func (s *Server) forward(ctx context.Context, node string, req *pb.StartDrillRequest) (*pb.StartDrillResponse, error) {
	conn, err := s.Conn(raft.ServerID(node))
	if err != nil {
		return nil, refused(fmt.Sprintf("cannot reach node %s: %v", node, err))
	}
	resp, err := pb.NewDrillServiceClient(conn).StartDrill(rpc.MarkForwarded(ctx), req)
	switch status.Code(err) {
	case codes.Unavailable, codes.Canceled, codes.DeadlineExceeded:
		why := fmt.Sprintf("the request to node %s failed: %s", node, status.Convert(err).Message())
		if req.GetDryRun() {
			return nil, refused(why)
		}
		return nil, &hastate.OutcomeUnknownError{Reason: why}
	default:
		return resp, hastate.FromStatus(err)
	}
}

// record commits the start or the end of a drill, and returns its log index.
func (s *Server) record(ctx context.Context, d *pb.Drill) (uint64, error) {
	result, err := s.Propose(ctx, &pb.Command{Op: &pb.Command_SetDrill{SetDrill: d}})
	if err != nil {
		return 0, err
	}
	return result.GetIndex(), hastate.FromResult(result, d.GetGroup(), 0)
}

func refused(why string) error { return fmt.Errorf("%w: %s", hastate.ErrPrecondition, why) }
