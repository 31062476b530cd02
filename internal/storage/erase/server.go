// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	maxSelectorLabels = 16
	// memberTimeout is how long a member has to answer before it counts as down.
	memberTimeout = 2 * time.Second
)

// Server is the ErasureService.
type Server struct {
	pb.UnimplementedErasureServiceServer
	NodeID string
	Eraser *Eraser
	// Read returns when the local state has every acknowledged write.
	Read    func(context.Context) error
	Propose func(context.Context, *pb.Command) (*pb.Result, error)
	Conn    func(raft.ServerID) (*grpc.ClientConn, error)
}

// PurgeSessions deletes the matching sessions and commits the marker that starts the erasure.
func (s Server) PurgeSessions(ctx context.Context, req *pb.PurgeSessionsRequest) (*pb.PurgeSessionsResponse, error) {
	malformed := func(label string) bool {
		key, _, ok := strings.Cut(label, "=")
		return !ok || key == ""
	}
	n := len(req.GetSelector())
	if n == 0 || n > maxSelectorLabels || slices.ContainsFunc(req.GetSelector(), malformed) {
		return nil, fmt.Errorf("%w: give 1 to %d labels as key=value", hastate.ErrInvalid, maxSelectorLabels)
	}
	if err := s.Read(ctx); err != nil {
		return nil, err
	}
	if err := feature.Require(s.Eraser.dir.State.FeatureLevel(), feature.Level2, "purging sessions"); err != nil {
		return nil, err
	}
	committed := false
	propose := s.Propose
	s.Propose = func(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
		result, err := propose(ctx, cmd)
		committed = committed || err == nil
		return result, err
	}
	resp, err := s.purge(ctx, req)
	if err != nil && committed {
		// The cause alone, such as a lost leader, would tell the caller and the audit trail that
		// nothing was done.
		return nil, &hastate.OutcomeUnknownError{
			Reason: fmt.Sprintf("some sessions are deleted but not erased, so repeat the purge (%v)", err),
		}
	}
	return resp, err
}

func (s Server) purge(ctx context.Context, req *pb.PurgeSessionsRequest) (*pb.PurgeSessionsResponse, error) {
	resp := &pb.PurgeSessionsResponse{}
	for _, group := range s.Eraser.dir.State.SessionGroups() {
		if req.GetGroup() == "" || req.GetGroup() == group {
			if err := s.purgeGroup(ctx, group, req, resp); err != nil {
				return nil, err
			}
		}
	}
	if req.GetDryRun() {
		return resp, nil
	}
	result, err := s.commit(ctx, &pb.Command{Op: &pb.Command_EraseDeleted{EraseDeleted: &pb.EraseDeleted{}}}, "")
	resp.Index = result.GetIndex()
	return resp, err
}

func (s Server) purgeGroup(
	ctx context.Context,
	group string,
	req *pb.PurgeSessionsRequest,
	resp *pb.PurgeSessionsResponse,
) error {
	query := (fsm.SessionQuery{Group: group, KeysOnly: true})
	for ctx.Err() == nil {
		page, err := s.Eraser.dir.State.Sessions(query)
		if err != nil {
			return err
		}
		var deletes []*pb.SessionOp
		for _, session := range page.Sessions {
			if matches(session.GetLabels(), req.GetSelector()) {
				resp.Matched++
				deletes = append(deletes, &pb.SessionOp{
					Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: group, Id: session.GetId()}},
				})
			}
		}
		if !req.GetDryRun() {
			for ops := range slices.Chunk(deletes, hastate.MaxBatchOps) {
				_, err := s.commit(
					ctx,
					&pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: ops}}},
					group,
				)
				if err != nil {
					return err
				}
			}
		}
		query.After = page.Next
		if query.After == "" {
			return nil
		}
	}
	return ctx.Err()
}

func matches(labels map[string]string, selector []string) bool {
	return !slices.ContainsFunc(selector, func(label string) bool {
		key, want, _ := strings.Cut(label, "=")
		value, ok := labels[key]
		return !ok || value != want
	})
}

func (s Server) commit(ctx context.Context, cmd *pb.Command, group string) (*pb.Result, error) {
	result, err := s.Propose(ctx, cmd)
	if err != nil {
		return nil, err
	}
	return result, hastate.FromResult(result, group, 0)
}

// GetErasure reports on all members, or on this node alone.
func (s Server) GetErasure(ctx context.Context, req *pb.GetErasureRequest) (*pb.GetErasureResponse, error) {
	failure, _ := s.Eraser.failure.Load().(string)
	own := &pb.MemberErasure{
		NodeId: s.NodeID,
		Erased: s.Eraser.Erased(req.GetIndex()),
		Error:  strings.ToValidUTF8(failure, "?"),
	}
	if req.GetLocal() {
		return &pb.GetErasureResponse{Members: []*pb.MemberErasure{own}}, nil
	}
	if err := s.Read(ctx); err != nil { // for a current list of members
		return nil, err
	}
	configuration, _ := s.Eraser.dir.State.Configuration()
	members := make([]*pb.MemberErasure, len(configuration.Servers))
	var calls sync.WaitGroup
	for i, server := range configuration.Servers {
		members[i] = own
		if string(server.ID) != s.NodeID {
			calls.Go(func() { members[i] = s.ask(ctx, server.ID, req.GetIndex()) })
		}
	}
	calls.Wait()
	return &pb.GetErasureResponse{Members: members}, nil
}

func (s Server) ask(ctx context.Context, id raft.ServerID, index uint64) *pb.MemberErasure {
	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	var resp *pb.GetErasureResponse
	conn, err := s.Conn(id)
	if err == nil {
		resp, err = pb.NewErasureServiceClient(conn).GetErasure(ctx, &pb.GetErasureRequest{Index: index, Local: true})
	}
	if err != nil {
		return &pb.MemberErasure{NodeId: string(id), Down: true, Error: hastate.Reason(hastate.FromStatus(err))}
	}
	if members := resp.GetMembers(); len(members) == 1 && members[0].GetNodeId() == string(id) {
		return members[0]
	}
	return &pb.MemberErasure{NodeId: string(id), Down: true, Error: "another node answers at its address"}
}
