// SPDX-License-Identifier: Apache-2.0

package erase

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/storage/purge"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// memberTimeout is how long a member has to answer before it counts as down.
const memberTimeout = 2 * time.Second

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

// PurgeSessions deletes the matching sessions, records the purge, and commits the marker that starts the erasure.
func (s Server) PurgeSessions(ctx context.Context, req *pb.PurgeSessionsRequest) (*pb.PurgeSessionsResponse, error) {
	selectors, err := parseSelectors(req)
	if err != nil {
		return nil, err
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
	resp, err := s.purge(ctx, req, selectors)
	if err != nil && committed {
		// The cause alone, such as a lost leader, would tell the caller and the audit trail that
		// nothing was done.
		return nil, &hastate.OutcomeUnknownError{
			Reason: fmt.Sprintf("some sessions are deleted but not erased, so repeat the purge (%v)", err),
		}
	}
	return resp, err
}

func (s Server) purge(
	ctx context.Context,
	req *pb.PurgeSessionsRequest,
	selectors purge.Selectors,
) (*pb.PurgeSessionsResponse, error) {
	state := s.Eraser.dir.State
	residue := state.Residue()
	resp := &pb.PurgeSessionsResponse{MatchedBySelector: make([]uint64, len(selectors.All))}

	// Delete what matches, in one scan.
	for _, group := range state.SessionGroups() {
		if req.GetGroup() != "" && req.GetGroup() != group {
			continue
		}
		err := s.scan(ctx, group, func(sessions []*pb.Session) error {
			residue.Scanned(sessions)
			matching := slices.DeleteFunc(sessions, func(session *pb.Session) bool {
				positions := selectors.Matching(session.GetLabels())
				for _, i := range positions {
					resp.MatchedBySelector[i]++
				}
				return len(positions) == 0
			})
			resp.Matched += uint64(len(matching))
			if req.GetDryRun() {
				return nil
			}
			return s.deleteAll(ctx, group, matching)
		})
		if err != nil {
			return nil, err
		}
	}
	if req.GetDryRun() {
		return resp, nil
	}

	// Also if nothing has matched: a backup may have sessions that were deleted or have expired.
	if err := s.record(ctx, req.GetGroup(), selectors); err != nil {
		return nil, err
	}
	if err := s.Read(ctx); err != nil {
		return nil, err
	}
	if state.Residue() != residue {
		return nil, errors.New("a restore may have brought sessions back meanwhile")
	}

	// A session that is gone matches too while its bytes are not: it may have expired, or an
	// interrupted purge may have deleted it.
	resp.Index = state.EraseBefore()
	matchesDeleted := slices.ContainsFunc(selectors.All, func(labels []purge.Label) bool {
		return state.Residue().MayHave(labels, resp.GetIndex())
	})
	resp.NothingToErase = resp.GetMatched() == 0 && !matchesDeleted && !req.GetEraseDeleted()
	if !resp.GetNothingToErase() {
		result, err := s.commit(ctx, &pb.Command{Op: &pb.Command_EraseDeleted{EraseDeleted: &pb.EraseDeleted{}}}, "")
		if err != nil {
			return nil, err
		}
		resp.Index = result.GetIndex()
	}
	if req.GetGroup() == "" {
		residue.Complete()
	}
	return resp, nil
}

// record commits what a restore needs to repeat a purge.
func (s Server) record(ctx context.Context, group string, selectors purge.Selectors) error {
	for _, record := range purge.NewRecords(time.Now().UnixMilli(), group, selectors.All) {
		stored, _, err := s.Eraser.dir.State.Session(auth.FleetGroup, record.ID())
		if err != nil {
			return err
		}
		earlier, _ := purge.Decode(stored.GetValue()) // there is none at first
		record.UnixMs = max(record.UnixMs, earlier.UnixMs+1)

		put := &pb.PutRequest{Session: &pb.Session{Group: auth.FleetGroup, Id: record.ID(), Value: record.Encode()}}
		ops := &pb.SessionOps{Ops: []*pb.SessionOp{{Op: &pb.SessionOp_Put{Put: put}}}}
		if _, err := s.commit(ctx, &pb.Command{Op: &pb.Command_Sessions{Sessions: ops}}, auth.FleetGroup); err != nil {
			return err
		}
	}
	return nil
}

// scan passes on a group's sessions without their values, a page at a time.
func (s Server) scan(ctx context.Context, group string, visit func([]*pb.Session) error) error {
	query := fsm.SessionQuery{Group: group, KeysOnly: true}
	for ctx.Err() == nil {
		page, err := s.Eraser.dir.State.Sessions(query)
		if err != nil {
			return err
		}
		if err := visit(page.Sessions); err != nil || page.Next == "" {
			return err
		}
		query.After = page.Next
	}
	return ctx.Err()
}

func (s Server) deleteAll(ctx context.Context, group string, sessions []*pb.Session) error {
	for chunk := range slices.Chunk(sessions, hastate.MaxBatchOps) {
		batch := &pb.SessionOps{}
		for _, session := range chunk {
			batch.Ops = append(batch.Ops, &pb.SessionOp{
				Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: group, Id: session.GetId()}},
			})
		}
		if _, err := s.commit(ctx, &pb.Command{Op: &pb.Command_Sessions{Sessions: batch}}, group); err != nil {
			return err
		}
	}
	return nil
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
		Erased: req.GetIndex() == 0 || s.Eraser.Erased(req.GetIndex()),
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
