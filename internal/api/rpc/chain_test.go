// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakeNode is the node around a Server under test.
type fakeNode struct {
	suspended, unadmitted, wrongPeer atomic.Bool
}

func (*fakeNode) ClusterID() string                      { return "c1" }
func (*fakeNode) Decode(b []byte, m proto.Message) error { return proto.Unmarshal(b, m) }
func (*fakeNode) CatchUp(context.Context) error          { return nil }
func (*fakeNode) FillHeader(any)                         {}

func (n *fakeNode) config() Config {
	return Config{
		NodeID:         "n1",
		API:            n,
		Logger:         slog.New(slog.DiscardHandler),
		Options:        []grpc.ServerOption{grpc.MaxRecvMsgSize(64 << 20)},
		CheckAdmitted:  func() error { return failIf(&n.unadmitted, codes.Unavailable) },
		CheckSuspended: func() error { return failIf(&n.suspended, codes.Unavailable) },
		CheckPeer:      func(context.Context) error { return failIf(&n.wrongPeer, codes.FailedPrecondition) },
	}
}

func failIf(condition *atomic.Bool, code codes.Code) error {
	if condition.Load() {
		return status.Error(code, "refused")
	}
	return nil
}

// serveProbe serves one method under the given name. It replies with the time that is left until
// its deadline, or 0, and panics if the request says so.
func serveProbe(t *testing.T, cfg Config, method string, streaming bool) *grpc.ClientConn {
	t.Helper()
	probe := func(ctx context.Context, recv func(any) error) (any, error) {
		var req wrapperspb.StringValue
		if err := recv(&req); err != nil {
			return nil, err
		}
		if req.GetValue() == "panic" {
			panic("requested")
		}
		if deadline, ok := ctx.Deadline(); ok {
			return wrapperspb.Int64(int64(time.Until(deadline))), nil
		}
		return wrapperspb.Int64(0), nil
	}
	service, name, _ := strings.Cut(method[1:], "/")
	desc := &grpc.ServiceDesc{ServiceName: service}
	if streaming {
		desc.Streams = []grpc.StreamDesc{
			{
				StreamName:    name,
				ClientStreams: true,
				ServerStreams: true,
				Handler: func(_ any, stream grpc.ServerStream) error {
					for {
						reply, err := probe(stream.Context(), stream.RecvMsg)
						if err == nil {
							err = stream.SendMsg(reply)
						}
						if err != nil {
							return err
						}
					}
				},
			},
		}
	} else {
		desc.Methods = []grpc.MethodDesc{
			{
				MethodName: name,
				Handler: func(
					_ any,
					ctx context.Context,
					recv func(any) error,
					_ grpc.UnaryServerInterceptor,
				) (any, error) {
					return probe(ctx, recv)
				},
			},
		}
	}
	s := NewServer(cfg)
	s.RegisterService(desc, nil)
	l := bufconn.Listen(1 << 20)
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	conn, err := grpc.NewClient("passthrough:///n1", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = conn.Close()
		s.Stop()
		<-served
	})
	return conn
}

// openProbe returns a function that sends one request to a probe, on one stream if it is streaming.
func openProbe(
	ctx context.Context,
	conn *grpc.ClientConn,
	method string,
	streaming bool,
) func(string) (time.Duration, error) {
	var stream grpc.ClientStream
	return func(request string) (_ time.Duration, err error) {
		var reply wrapperspb.Int64Value
		if !streaming {
			err = conn.Invoke(ctx, method, wrapperspb.String(request), &reply)
			return time.Duration(reply.GetValue()), err
		}
		if stream == nil {
			stream, err = conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
			if err != nil {
				return 0, err
			}
		}
		_ = stream.SendMsg(wrapperspb.String(request)) // RecvMsg has the error
		err = stream.RecvMsg(&reply)
		return time.Duration(reply.GetValue()), err
	}
}

func TestChain_Admission(t *testing.T) {
	const ok, unavailable, refused, denied = codes.OK, codes.Unavailable, codes.FailedPrecondition, codes.PermissionDenied
	// The columns: a healthy node, suspended, not admitted, the wrong peer, another cluster, a
	// large request.
	for method, want := range map[string][6]codes.Code{
		pb.SessionService_Put_FullMethodName:             {ok, ok, ok, ok, unavailable, codes.ResourceExhausted},
		peerpb.PeerService_Hello_FullMethodName:          {ok, ok, ok, refused, ok, ok},
		peerpb.PeerService_Drains_FullMethodName:         {ok, ok, ok, refused, ok, ok},
		peerpb.PeerService_Forward_FullMethodName:        {ok, unavailable, ok, refused, ok, ok},
		peerpb.RaftService_AppendPipeline_FullMethodName: {ok, unavailable, unavailable, ok, ok, ok},
		"/grpc.health.v1.Health/Check":                   {ok, ok, ok, ok, ok, ok},
		"/hastate.v1.SessionService/WithoutRow":          {denied, denied, denied, denied, denied, denied},
	} {
		for _, streaming := range []bool{false, true} {
			var n fakeNode
			conn := serveProbe(t, n.config(), method, streaming)
			for column, code := range want {
				n.suspended.Store(column == 1)
				n.unadmitted.Store(column == 2)
				n.wrongPeer.Store(column == 3)
				ctx, request := t.Context(), ""
				switch column {
				case 4:
					ctx = metadata.AppendToOutgoingContext(ctx, hastate.ClusterMetadata, "c2")
				case 5:
					request = strings.Repeat("x", hastate.MaxMessageBytes)
				}
				if _, err := openProbe(ctx, conn, method, streaming)(request); status.Code(err) != code {
					t.Errorf("%s, streaming %v, column %d: got %v, want %v", method, streaming, column, err, code)
				}
			}
		}
	}
}

func TestChain_SuspensionEndsPeerStream(t *testing.T) {
	for _, method := range []string{
		peerpb.PeerService_Forward_FullMethodName,
		peerpb.RaftService_AppendPipeline_FullMethodName,
	} {
		var n fakeNode
		call := openProbe(t.Context(), serveProbe(t, n.config(), method, true), method, true)
		if _, err := call(""); err != nil {
			t.Fatal(err)
		}
		n.suspended.Store(true)
		if _, err := call(""); status.Code(err) != codes.Unavailable {
			t.Errorf("%s: got %v, want UNAVAILABLE", method, err)
		}
	}
}

func TestChain_Deadlines(t *testing.T) {
	for method, want := range map[string]time.Duration{
		pb.GroupService_GetPrimary_FullMethodName:     10 * time.Second,
		peerpb.PeerService_Fence_FullMethodName:       10 * time.Second,
		pb.GroupService_Failover_FullMethodName:       time.Minute,
		pb.ClusterService_SaveSnapshot_FullMethodName: time.Hour,
		pb.GroupService_Watch_FullMethodName:          0,
		pb.GroupService_Switchover_FullMethodName:     0,
		pb.SessionService_Pipeline_FullMethodName:     0,
		peerpb.PeerService_Forward_FullMethodName:     0,
		peerpb.RaftService_Heartbeat_FullMethodName:   0,
	} {
		for _, streaming := range []bool{false, true} {
			conn := serveProbe(t, new(fakeNode).config(), method, streaming)
			began := time.Now()
			left, err := openProbe(t.Context(), conn, method, streaming)("")
			if err != nil || left > want || left < want-time.Since(began) {
				t.Errorf("%s, streaming %v: %v left (%v), want %v", method, streaming, left, err, want)
			}
		}
	}
}

func TestChain_Panic(t *testing.T) {
	for _, streaming := range []bool{false, true} {
		const method = pb.SessionService_Pipeline_FullMethodName
		conn := serveProbe(t, new(fakeNode).config(), method, streaming)
		if _, err := openProbe(t.Context(), conn, method, streaming)("panic"); status.Code(err) != codes.Internal {
			t.Errorf("streaming %v: got %v, want INTERNAL", streaming, err)
		}
	}
}

func TestChain_RefusalReadsTheRequest(t *testing.T) {
	s, received := NewServer(new(fakeNode).config()), false
	defer s.Stop()
	_, err := s.unary(t.Context(), s.method("hastate.v1.SessionService", "WithoutRow"), func(any) error {
		received = true
		return nil
	}, nil)
	if status.Code(err) != codes.PermissionDenied || !received {
		t.Errorf("got %v; the request was read: %v", err, received)
	}
}
