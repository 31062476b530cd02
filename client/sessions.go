// SPDX-License-Identifier: Apache-2.0

package client

import (
	"context"
	"fmt"
	"unicode/utf8"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Sessions reads and writes the sessions of one group.
//
// Writes and linearizable reads go over one stream that all Sessions of a Client
// share, to the leader if it can be reached. A write that was
// not answered, because a node hung, stopped, or lost its leader, is sent again
// with the same number and is applied once. A write ends with
//
//   - nil: it was applied, once;
//   - an OutcomeUnknownError: the deadline passed, or the cluster forgot this
//     writer, after it may have been applied. Read back;
//   - any other error: it was not applied.
//
// A context without a deadline gets DefaultTimeout.
type Sessions struct {
	c     *Client
	group string
	err   error // of the group's name, returned by every call
	// epoch is that of WithEpoch, or 0.
	epoch uint64
	// guard is that of WithGuard, or nil.
	guard WriteGuard
}

// Sessions returns the sessions of a group; an empty name is the default group. Every call on the
// sessions of a nil Client fails.
func (c *Client) Sessions(group string) *Sessions {
	group, err := checkGroup(group)
	if c == nil {
		err = fmt.Errorf("%w: these sessions have no client: a server needs Config.Client", hastate.ErrInvalid)
	}
	return &Sessions{c: c, group: group, err: err}
}

// Put writes a whole session, see pb.PutRequest. The group may be left out. A primary sets
// req.Epoch or uses WithEpoch: the Epoch of a session from Get is that of its last writer.
func (s *Sessions) Put(ctx context.Context, req *pb.PutRequest) (*pb.SessionOpResult, error) {
	return s.one(ctx, "put", &pb.SessionOp{Op: &pb.SessionOp_Put{Put: req}})
}

// Append adds to the stream of a session at an offset, see pb.AppendRequest.
func (s *Sessions) Append(ctx context.Context, req *pb.AppendRequest) (*pb.SessionOpResult, error) {
	return s.one(ctx, "append", &pb.SessionOp{Op: &pb.SessionOp_Append{Append: req}})
}

// Delete removes a session; one that is not there is no error.
func (s *Sessions) Delete(ctx context.Context, req *pb.DeleteRequest) (*pb.SessionOpResult, error) {
	return s.one(ctx, "delete", &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: req}})
}

// Touch restarts the time to live of a session.
func (s *Sessions) Touch(ctx context.Context, req *pb.TouchRequest) (*pb.SessionOpResult, error) {
	return s.one(ctx, "touch", &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: req}})
}

func (s *Sessions) one(ctx context.Context, verb string, op *pb.SessionOp) (*pb.SessionOpResult, error) {
	results, err := s.Batch(ctx, op)
	if err != nil {
		return nil, fmt.Errorf("%s session: %w", verb, err)
	}
	return results[0], nil
}

// Batch does several operations atomically: all or none. The results are in the
// order of the operations.
func (s *Sessions) Batch(ctx context.Context, ops ...*pb.SessionOp) ([]*pb.SessionOpResult, error) {
	encoded, err := s.prepare(ops)
	if err != nil {
		return nil, err
	}
	out := s.c.writer.do(ctx, &item{encoded: encoded, ops: len(ops), size: int64(len(encoded) + itemOverheadBytes)})
	reportFenced(s.guard, out.err)
	return out.results, out.err
}

// Go begins a Batch and returns without waiting for its answer, so that many can
// be under way. It waits while the window of unanswered writes is full. Operations
// that are begun one after the other are sent in that order, but when a node
// fails a later one may be applied first: an Append then ends with a
// ConflictError and can be done again.
//
// ctx bounds the whole operation; the resources of an operation that nobody waits
// for are freed at its end.
func (s *Sessions) Go(ctx context.Context, ops ...*pb.SessionOp) (*Pending, error) {
	encoded, err := s.prepare(ops)
	if err != nil {
		return nil, err
	}
	return s.c.writer.submit(ctx, encoded, len(ops), s.guard)
}

func checkSessionID(id string) error {
	if !utf8.ValidString(id) {
		return fmt.Errorf("%w: the session id %q is not UTF-8", hastate.ErrInvalid, id)
	}
	if id == "" || len(id) > hastate.MaxSessionIDBytes {
		return fmt.Errorf("%w: a session id has 1 to %d bytes, this one has %d",
			hastate.ErrInvalid, hastate.MaxSessionIDBytes, len(id))
	}
	return nil
}

// Get reads one session at a level (0: linearizable). hastate.ErrNotFound if there
// is none.
func (s *Sessions) Get(ctx context.Context, id string, level pb.ReadLevel) (*pb.Session, error) {
	return s.GetFrom(ctx, id, 0, level)
}

// GetFrom is Get without the bytes of the stream before an offset. The session's BaseOffset says
// where its value begins: later if those bytes were trimmed, and earlier if the stream is shorter.
func (s *Sessions) GetFrom(ctx context.Context, id string, offset uint64, level pb.ReadLevel) (*pb.Session, error) {
	if s.err != nil {
		return nil, s.err
	}
	if err := checkSessionID(id); err != nil {
		return nil, err
	}
	session, err := s.get(ctx, &pb.GetRequest{Group: s.group, Id: id, Level: level, Offset: offset})
	if err != nil {
		return nil, fmt.Errorf("get session %s/%s: %w", s.group, id, err)
	}
	return session, nil
}

func (s *Sessions) get(ctx context.Context, req *pb.GetRequest) (*pb.Session, error) {
	if req.GetLevel() != pb.ReadLevel_READ_LEVEL_LOCAL {
		return s.c.writer.get(ctx, req)
	}
	// The node at hand answers, not the leader.
	var session *pb.Session
	err := s.c.Call(ctx, Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
		resp, err := pb.NewSessionServiceClient(cc).Get(ctx, req)
		session = resp.GetSession()
		return err
	})
	return session, err
}
