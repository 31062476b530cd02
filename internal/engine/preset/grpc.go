// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for any gRPC server with the standard health service (grpc.health.v1).
//
// Written against grpc/health/v1/health.proto. The configured model is the name of the service that
// is asked for; empty: the server as a whole. vLLM's is vllm.grpc.engine.VllmEngine, SGLang's
// sglang.grpc.scheduler.SglangScheduler.
//
// Its trap: it says what the server says of itself. Triton's answer is its readiness, with the
// traps of that.
var _ = register(&Preset{
	Name:     "grpc-health",
	About:    "any gRPC server with the standard health service",
	Versions: "grpc.health.v1",
	Source:   "the protocol specification",
	Probe: "Check: SERVING is ready; NOT_SERVING is loading before that, and failed after it. " +
		"The model is the name of the service, empty for the whole server",
	Traps: []string{"The health service reports the server's own view, not whether the engine works."},
	open: func(cfg Config) (Server, error) {
		c, err := newGRPC(cfg)
		return &grpcHealth{lacks: "the standard health service", grpcClient: c}, err
	},
})

type grpcHealth struct {
	lacks
	*grpcClient
	record
}

func (s *grpcHealth) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.settle(s.probe(ctx))
}

func (s *grpcHealth) probe(ctx context.Context) Probe {
	service := s.cfg.Model
	asked := fmt.Sprintf("Check %q", service)
	resp, err := health.NewHealthClient(s.conn).Check(ctx, &health.HealthCheckRequest{Service: service})
	switch status.Code(err) {
	case codes.OK:
	case codes.NotFound:
		return Probe{
			Reach:  Silent,
			Reason: asked + ": the server has no such service: set the model to the service name, or leave it empty",
		}
	case codes.Unimplemented:
		return Probe{
			Reach:  Silent,
			Reason: asked + ": the server speaks gRPC but has no health service: use preset tcp, or oip",
		}
	default:
		return s.lost(ctx, err)
	}
	switch resp.GetStatus() {
	case health.HealthCheckResponse_SERVING:
		return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s: %s", asked, resp.GetStatus())
	default:
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s: %s", asked, resp.GetStatus())
	}
}

// grpcClient speaks gRPC with one server.
type grpcClient struct {
	cfg  Config
	conn *grpc.ClientConn
}

// newGRPC speaks TLS if there is a CA file, and plain text else.
func newGRPC(cfg Config) (*grpcClient, error) {
	if err := hostPort(cfg.Target); err != nil {
		return nil, err
	}
	host, _, _ := net.SplitHostPort(cfg.Target) // it was checked
	creds := insecure.NewCredentials()
	if cfg.CAFile != "" {
		secure, err := TLS(cfg.CAFile, cfg.ServerName, host)
		if err != nil {
			return nil, err
		}
		creds = credentials.NewTLS(secure)
	}
	key, err := OpenKey(cfg.KeyFile)
	if err != nil {
		return nil, err
	}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(creds), grpc.WithNoProxy(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxAnswer)),
		// A server that comes back is to be seen soon.
		grpc.WithConnectParams(grpc.ConnectParams{MinConnectTimeout: time.Second, Backoff: backoff.Config{
			BaseDelay: 50 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second,
		}}),
	}
	if cfg.KeyFile != "" {
		options = append(options, grpc.WithPerRPCCredentials(keyed{key}), grpc.WithUnaryInterceptor(keyed{key}.call))
	}
	conn, err := grpc.NewClient(cfg.Target, options...)
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", cfg.Target, err)
	}
	return &grpcClient{cfg: cfg, conn: conn}, nil
}

func (c *grpcClient) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	return bound(ctx, c.cfg.Timeout)
}

// Close ends the connection.
func (c *grpcClient) Close() error {
	if err := c.conn.Close(); err != nil && status.Code(err) != codes.Canceled {
		return err // Canceled: it was closed before
	}
	return nil
}

// lost is the Probe of a server whose call failed with err. gRPC does not say whether the port
// refuses.
func (c *grpcClient) lost(ctx context.Context, err error) Probe {
	conn, derr := dial(ctx, "tcp", c.cfg.Target)
	if errors.Is(derr, errRefused) {
		return lost(derr)
	}
	if derr == nil {
		_ = conn.Close() // nothing was written to it
	}
	probe := Probe{Reach: Silent, Reason: short(fmt.Sprintf("%s: %s", c.cfg.Target, words(err)))}
	if code := status.Code(err); code == codes.Unauthenticated || code == codes.PermissionDenied {
		probe.Reason += asksForKey
		probe.NeedsKey = true
	}
	return probe
}

// words is the message of a gRPC error, without its code.
func words(err error) string {
	var s interface{ GRPCStatus() *status.Status }
	if errors.As(err, &s) {
		return s.GRPCStatus().Message()
	}
	return err.Error()
}
