// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"fmt"
	"runtime/debug"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/status/advice"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxReplyTime bounds the part of a caller's time that is set aside for the reply.
const maxReplyTime = 100 * time.Millisecond

// unary runs a unary call. handle decodes the request with recv and calls the service.
func (s *Server) unary(
	ctx context.Context,
	m *Method,
	recv func(any) error,
	handle func(context.Context, func(any) error) (any, error),
) (reply any, err error) {
	var req proto.Message
	defer func() { s.audit(ctx, m, req, err) }()
	caller := CallerOf(ctx)
	if err := s.admit(ctx, m, caller); err != nil {
		// Discard the request first. gRPC resets a stream whose request is still open, and some
		// clients, such as curl, then lose the status.
		_ = recv(&RawMessage{})
		return nil, err
	}
	if !m.wrapped() {
		return handle(ctx, recv)
	}
	timed, cancel := m.unaryContext(ctx)
	defer cancel()
	defer s.finish(m, &err)
	reply, err = handle(timed, func(into any) error {
		if err := s.receive(m, recv, into); err != nil {
			return err
		}
		req = into.(proto.Message)
		if err := caller.authorizeRequest(m, req); err != nil {
			return err
		}
		if m.Leaderless {
			return nil
		}
		return caller.catchUp(timed, m)
	})
	if err != nil {
		return nil, err
	}
	caller.tailorReply(reply)
	s.cfg.API.FillHeader(reply)
	return reply, nil
}

// stream runs a streaming call.
func (s *Server) stream(m *Method, stream grpc.ServerStream, handle func(grpc.ServerStream) error) (err error) {
	var target proto.Message
	defer func() { s.audit(stream.Context(), m, target, err) }()
	caller := CallerOf(stream.Context())
	if err := s.admit(stream.Context(), m, caller); err != nil {
		return err
	}
	ctx, cancel := m.withDeadline(stream.Context())
	defer cancel()
	if m.Audited && m.Transfer {
		ctx = context.WithValue(ctx, auditTargetKey{}, &target)
	}
	t := &serverStream{ServerStream: stream, ctx: ctx, s: s, m: m, caller: caller}
	if !m.wrapped() {
		return handle(t)
	}
	if caller.limited() {
		t.ctx = context.WithValue(ctx, limitedKey{}, t)
	}
	return t.run(func() (err error) {
		defer s.finish(m, &err)
		if err := caller.catchUp(ctx, m); err != nil {
			return err
		}
		return handle(t)
	})
}

// admit returns a gRPC status if this node does not take a call.
func (s *Server) admit(ctx context.Context, m *Method, caller *Caller) error {
	if m.Audience == 0 {
		return status.Errorf(codes.PermissionDenied, "method %s has no access policy, so no caller may use it", m.Name)
	}
	if err := caller.authorize(ctx, m); err != nil {
		return err
	}
	if m.betweenMembers() {
		if err := s.cfg.CheckSuspended(); err != nil {
			return err
		}
		if check := s.cfg.CheckGeneration; check != nil {
			if err := check(ctx); err != nil {
				return err
			}
		}
	}
	switch m.Audience {
	case Public:
		if s.cfg.CheckRestored != nil && m.Name != pb.ClusterService_Status_FullMethodName {
			if err := s.cfg.CheckRestored(); err != nil {
				return err
			}
		}
		if s.cfg.CheckMember != nil && !servedByFormerMembers(m) {
			if err := s.cfg.CheckMember(); err != nil {
				return err
			}
		}
		return s.checkCluster(ctx)
	case Query, Peer:
		return s.cfg.CheckPeer(ctx)
	case Raft: // the transport checks the sender and the cluster itself
		return s.cfg.CheckAdmitted()
	case Standard:
	}
	return nil
}

// servedByFormerMembers reports whether a method explains a removed node's condition or rescues its
// data.
func servedByFormerMembers(m *Method) bool {
	switch m.Name {
	case pb.ClusterService_Status_FullMethodName, pb.ClusterService_SaveSnapshot_FullMethodName,
		pb.RecoveryService_PlanRecovery_FullMethodName, pb.RecoveryService_Recover_FullMethodName:
		return true
	}
	return false
}

func remoteAddress(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok && p.Addr != nil {
		return p.Addr.String()
	}
	return ""
}

// checkCluster refuses a call that is meant for another cluster, whose address this node has now.
// UNAVAILABLE makes a client try another endpoint.
func (s *Server) checkCluster(ctx context.Context) error {
	meant := metadata.ValueFromIncomingContext(ctx, hastate.ClusterMetadata)
	if len(meant) == 0 {
		return nil
	}
	if mine := s.cfg.API.ClusterID(); mine != "" && mine != meant[0] {
		return hastate.ToStatus(&hastate.OtherClusterError{NodeID: s.cfg.NodeID, ClusterID: mine, Meant: meant[0]})
	}
	return nil
}

// withDeadline gives ctx the method's default deadline if it has none.
func (m *Method) withDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok || m.Deadline == 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, m.Deadline)
}

// unaryContext is withDeadline, but a public call ends shortly before the caller's deadline: a
// node that has waited for a leader in vain must be able to say so.
func (m *Method) unaryContext(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok || m.Audience != Public {
		return m.withDeadline(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(maxReplyTime, time.Until(deadline)/10)))
}

// finish turns a handler's error or panic into a gRPC status. It must be deferred directly.
func (s *Server) finish(m *Method, err *error) {
	if r := recover(); r != nil {
		s.cfg.Logger.Error("call panicked", "method", m.Name, "panic", fmt.Sprint(r), "stack", string(debug.Stack()))
		*err = status.Error(codes.Internal, "internal error: see the node's log for details")
	}
	*err = hastate.ToStatus(*err)

	if *err != nil && s.cfg.InFleet && advice.MentionsFlag((*err).Error()) {
		reworded := status.Convert(*err).Proto()
		reworded.Message = advice.ForFleet(reworded.GetMessage())
		*err = status.ErrorProto(reworded)
	}
}

// receive receives one request within the method's size limit. into is a protobuf message, or an
// *RawMessage if the handler decodes the request itself.
func (s *Server) receive(m *Method, recv func(any) error, into any) error {
	if m.MaxBytes == 0 {
		return recv(into)
	}
	raw, undecoded := into.(*RawMessage)
	if !undecoded {
		raw = &RawMessage{}
		defer raw.Free()
	}
	raw.Max = m.MaxBytes
	if err := recv(raw); err != nil {
		return err
	}
	if raw.Len > raw.Max {
		//nolint:gosec // lengths
		return &hastate.LimitError{Limit: "bytes of a message", Maximum: uint64(raw.Max), Actual: uint64(raw.Len)}
	}
	if undecoded {
		return nil
	}
	return s.cfg.API.Decode(raw.Bytes(), into.(proto.Message))
}
