// SPDX-License-Identifier: Apache-2.0

// Package rpc is a node's gRPC server. One table of methods (methods.go) drives the one chain of
// checks (chain.go) that every call passes before it reaches a service.
package rpc

import (
	"context"
	"crypto/x509"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/reflection"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/clientcerts"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxStreams bounds the concurrent calls on one client connection.
	maxStreams = 4096
	// streamWorkers is the number of goroutines that gRPC keeps for calls. Further calls get a new
	// goroutine, whose stack has to grow each time.
	streamWorkers = 128
)

// API is what the chain needs from the services.
type API interface {
	// ClusterID is empty until the node knows its cluster.
	ClusterID() string
	// Decode decodes a request of the public API, unless it has too many elements.
	Decode(message []byte, into proto.Message) error
	// FillHeader sets the header of a reply that lacks one.
	FillHeader(reply any)
	// CatchUp waits briefly until this node has applied all that the leader has committed.
	CatchUp(ctx context.Context) error
}

// Policy is the cluster's access policy.
type Policy interface {
	FeatureLevel() uint32
	AuthEnforced() bool
	CertificateRevoked(id string) bool
	RevokedCertificates() []*pb.RevokedCertificate
	// SettingsChanged is closed at the next change of the policy.
	SettingsChanged() <-chan struct{}
}

// Membership is the part of *raft.Raft that says who belongs to the cluster.
type Membership interface {
	GetConfiguration() raft.ConfigurationFuture
	LeaderWithID() (raft.ServerAddress, raft.ServerID)
}

// AuditFunc is told of each denied call, and of each call of an audited method on the node that the
// client called. from is the caller's network address, and err is a gRPC status or nil. req is nil
// for a stream without SetAuditTarget, for a method that is not audited, and for a call that ended
// before it was decoded. The function runs before the reply is sent and must not block; ctx may
// have ended.
type AuditFunc func(ctx context.Context, m *Method, who auth.Principal, from string, req proto.Message, err error)

// Config configures a Server. All fields are required unless their comment says otherwise.
type Config struct {
	NodeID string
	// Credentials is nil for plaintext.
	Credentials credentials.TransportCredentials
	// Options are optional further options of the gRPC server. They must not include interceptors.
	Options []grpc.ServerOption
	API     API
	// CheckSuspended returns a gRPC status while this node takes no part in its cluster.
	CheckSuspended func() error
	// CheckGeneration, if set, refuses a member that a recovery has separated from this node.
	CheckGeneration func(context.Context) error
	// CheckAdmitted returns a gRPC status until this node may take part in Raft.
	CheckAdmitted func() error
	// CheckRestored, which is optional, returns a gRPC status while this node waits for a restored
	// state.
	CheckRestored func() error
	// CheckMember, which is optional, returns a gRPC status once a recovery has removed this node.
	CheckMember func() error
	// CheckPeer refuses a call that is meant for another node or comes from another cluster.
	CheckPeer func(context.Context) error
	// Policy, Raft and Certificate are needed only with Credentials. Certificate returns this
	// node's own certificate, or nil if it is not known.
	Policy      Policy
	Raft        Membership
	Certificate func() *x509.Certificate
	// InFleet is set if the node is configured by a fleet file, whose keys errors then name.
	InFleet bool
	// Audit is optional.
	Audit AuditFunc
	// MaxStall, if set, shortens the stall limits of the table.
	MaxStall time.Duration
	Logger   *slog.Logger
}

// Server is a gRPC server on which no service can be registered outside the chain.
type Server struct {
	cfg  Config
	grpc *grpc.Server
	// detached counts goroutines that a stalled call has left behind. Each ends with its stream.
	detached sync.WaitGroup
	callers  callers
	clients  clientcerts.Ledger
	metrics  metrics
}

// NewServer returns a server that has the reflection service registered.
func NewServer(cfg Config) *Server {
	opts := append(slices.Clone(cfg.Options), CodecOption(),
		grpc.MaxConcurrentStreams(maxStreams), grpc.WaitForHandlers(true), grpc.NumStreamWorkers(streamWorkers))
	s := &Server{
		cfg:     cfg,
		metrics: newMetrics(),
		callers: callers{open: map[*Caller]struct{}{}, memberCerts: map[string]string{}},
	}
	if cfg.Credentials != nil {
		s.clients.Revoked = func(id string) bool { return cfg.Policy.CertificateRevoked(id) }
		opts = append(opts, grpc.Creds(identifying{cfg.Credentials, s}))
	}
	s.grpc = grpc.NewServer(opts...)
	reflection.Register(s)
	return s
}

// RegisterService registers a service behind the chain. The chain wraps the handlers because a
// gRPC interceptor sees a unary request only after it has been decoded.
func (s *Server) RegisterService(desc *grpc.ServiceDesc, impl any) {
	chained := *desc
	chained.Methods = slices.Clone(desc.Methods)
	chained.Streams = slices.Clone(desc.Streams)
	for i, d := range desc.Methods {
		m := s.method(desc.ServiceName, d.MethodName)
		chained.Methods[i].Handler = func(
			srv any,
			ctx context.Context,
			recv func(any) error,
			_ grpc.UnaryServerInterceptor,
		) (_ any, err error) {
			defer func(began time.Time) { s.metrics.record(m, began, err) }(time.Now())
			return s.unary(ctx, m, recv, func(ctx context.Context, recv func(any) error) (any, error) {
				return d.Handler(srv, ctx, recv, nil)
			})
		}
	}
	for i, d := range desc.Streams {
		m := s.method(desc.ServiceName, d.StreamName)
		chained.Streams[i].Handler = func(srv any, stream grpc.ServerStream) (err error) {
			defer func() { s.metrics.record(m, time.Time{}, err) }()
			return s.stream(m, stream, func(stream grpc.ServerStream) error { return d.Handler(srv, stream) })
		}
	}
	s.grpc.RegisterService(&chained, impl)
}

// method returns a method's row. A method that is not in the table gets a row without an audience.
func (s *Server) method(service, name string) *Method {
	m := Method{Name: "/" + service + "/" + name}
	if i := slices.IndexFunc(methods, func(row Method) bool { return row.Name == m.Name }); i >= 0 {
		m = methods[i]
	}
	if s.cfg.MaxStall > 0 {
		m.Stall = min(m.Stall, s.cfg.MaxStall)
	}
	return &m
}

// GetServiceInfo lists the registered services.
func (s *Server) GetServiceInfo() map[string]grpc.ServiceInfo { return s.grpc.GetServiceInfo() }

// Serve accepts connections until Stop is called.
func (s *Server) Serve(l net.Listener) error {
	if s.cfg.Credentials != nil {
		ctx, cancel := context.WithCancel(context.Background())
		var watcher sync.WaitGroup
		watcher.Go(func() { s.closeBlocked(ctx) })
		defer watcher.Wait()
		defer cancel()
	}
	return s.grpc.Serve(LimitConnections(l, maxConnections(), "gRPC", s.cfg.Logger))
}

// Stop closes all connections and waits for all calls to end.
func (s *Server) Stop() {
	s.grpc.Stop()
	s.Wait()
}

// Wait waits for the handlers that run on a goroutine of their own: those with a stall limit.
func (s *Server) Wait() { s.detached.Wait() }
