// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

type sessionServer struct {
	pb.UnimplementedSessionServiceServer
	s *Services
}

// one applies a single operation.
func (x *sessionServer) one(ctx context.Context, id *pb.RequestId, op *pb.SessionOp) (*pb.SessionOpResult, error) {
	results, err := x.apply(ctx, id, []*pb.SessionOp{op})
	if err != nil {
		return nil, err
	}
	return results[0], nil
}

func (x *sessionServer) apply(
	ctx context.Context,
	id *pb.RequestId,
	ops []*pb.SessionOp,
) ([]*pb.SessionOpResult, error) {
	group, epoch, err := checkOps(ops)
	if err = first(err, checkRequestID(id)); err != nil {
		return nil, err
	}
	res, err := x.s.propose(ctx, sessionCommand(id, ops), group, epoch)
	if err != nil {
		return nil, err
	}
	return sessionResults(res, len(ops))
}

func sessionCommand(id *pb.RequestId, ops []*pb.SessionOp) *pb.Command {
	return &pb.Command{Request: id, Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: ops}}}
}

// sessionResults checks that a result answers as many operations as were asked:
// a request id that was used for two different requests gets the first one's
// result.
func sessionResults(res *pb.Result, n int) ([]*pb.SessionOpResult, error) {
	if got := len(res.GetSessions()); got != n {
		return nil, invalid(
			"the request id was already used for a request with %d operations: use a new id for each request",
			got,
		)
	}
	return res.GetSessions(), nil
}

func (x *sessionServer) OpenClient(ctx context.Context, req *pb.OpenClientRequest) (*pb.OpenClientResponse, error) {
	if err := checkText("name", req.GetName(), hastate.MaxTextBytes); err != nil {
		return nil, err
	}
	res, err := x.s.propose(
		ctx,
		&pb.Command{Op: &pb.Command_OpenClient{OpenClient: &pb.OpenClient{Name: req.GetName()}}},
		"",
		0,
	)
	if err != nil {
		return nil, err
	}
	return &pb.OpenClientResponse{
		Client: res.GetClient(), IdleMs: uint64(x.s.cfg.ClientIdle.Milliseconds()), Window: hastate.MaxClientWindow,
	}, nil
}

// CloseClient removes a writer as if it had been idle for long.
func (x *sessionServer) CloseClient(ctx context.Context, req *pb.CloseClientRequest) (*pb.CloseClientResponse, error) {
	if req.GetClient() == 0 {
		return nil, invalid("client must not be 0")
	}
	item := &pb.Expire_ClientItem{Client: req.GetClient(), IfSeq: req.GetLastSeq()}
	cmd := &pb.Command{Op: &pb.Command_Expire{Expire: &pb.Expire{Clients: []*pb.Expire_ClientItem{item}}}}
	if _, err := x.s.propose(ctx, cmd, "", 0); err != nil {
		return nil, err
	}
	return &pb.CloseClientResponse{}, nil
}

func (x *sessionServer) Put(ctx context.Context, req *pb.PutRequest) (*pb.PutResponse, error) {
	id := req.GetRequest()
	r, err := x.one(ctx, id, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: req}})
	if err != nil {
		return nil, err
	}
	return &pb.PutResponse{Revision: r.GetRevision()}, nil
}

func (x *sessionServer) Append(ctx context.Context, req *pb.AppendRequest) (*pb.AppendResponse, error) {
	id := req.GetRequest()
	r, err := x.one(ctx, id, &pb.SessionOp{Op: &pb.SessionOp_Append{Append: req}})
	if err != nil {
		return nil, err
	}
	return &pb.AppendResponse{Revision: r.GetRevision(), EndOffset: r.GetEndOffset()}, nil
}

func (x *sessionServer) Delete(ctx context.Context, req *pb.DeleteRequest) (*pb.DeleteResponse, error) {
	id := req.GetRequest()
	r, err := x.one(ctx, id, &pb.SessionOp{Op: &pb.SessionOp_Delete{Delete: req}})
	if err != nil {
		return nil, err
	}
	return &pb.DeleteResponse{Deleted: r.GetDeleted(), Revision: r.GetRevision()}, nil
}

func (x *sessionServer) Touch(ctx context.Context, req *pb.TouchRequest) (*pb.TouchResponse, error) {
	id := req.GetRequest()
	r, err := x.one(ctx, id, &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: req}})
	if err != nil {
		return nil, err
	}
	return &pb.TouchResponse{Revision: r.GetRevision()}, nil
}

func (x *sessionServer) Batch(ctx context.Context, req *pb.BatchRequest) (*pb.BatchResponse, error) {
	results, err := x.apply(ctx, req.GetRequest(), req.GetOps())
	if err != nil {
		return nil, err
	}
	return &pb.BatchResponse{Results: results}, nil
}

func (x *sessionServer) Get(ctx context.Context, req *pb.GetRequest) (*pb.GetResponse, error) {
	group, err := groupName(req.GetGroup())
	if err = first(err, checkSessionID(req.GetId())); err != nil {
		return nil, err
	}
	req.Group = group
	local, err := x.s.read(ctx, req.GetLevel())
	if err != nil {
		return nil, err
	}
	session, ok, err := x.s.cfg.State.Session(req.GetGroup(), req.GetId())
	if err != nil {
		return nil, err
	}
	if !ok {
		return nil, noSession(req)
	}
	return &pb.GetResponse{Session: fromOffset(session, req.GetOffset()), Staleness: x.s.staleness(local)}, nil
}

func noSession(req *pb.GetRequest) error {
	return notFound("session %q of group %q", req.GetId(), req.GetGroup())
}
