// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// window is that of a connection to a server, in bytes: what it says is short.
const window = 64 << 10

// grpcInstance is a server that implements InstanceService.
type grpcInstance struct {
	cfg Config
	// local is nil without Config.Service.
	local       *inProcess
	disconnects disconnects

	mu sync.Mutex // guards all below
	// conn is for calls; Watch has connections of its own.
	conn   *grpc.ClientConn
	closed bool
	// info is what the server said last; nil if it has not been asked since it
	// was gone.
	info *Info
	// verified is the newest epoch whose promotion was verified: a repeated
	// Promote of it finds the server READY, or DRAINING.
	verified uint64
	// lease is the length of the newest lease that the server was sent.
	lease time.Duration
	// reading is the newest that is known of the server's clock, and readAt when it
	// came; 0 if none is.
	reading uint64
	readAt  time.Time
	// live is closed when the connection breaks over which Watch hears the server;
	// nil if it hears nothing. While it is open the process lives, whatever its port
	// says: a server that shuts down refuses connections first and works on.
	live chan struct{}
	// heard is the newest status that came over it, nil if none has.
	heard *Status
	// sawEnd: the server was heard over the last such connection, and has ended it.
	// Otherwise nobody has seen a process end: a port that refuses may be that of one
	// that was shutting down before this node was started.
	sawEnd bool
}

func openGRPC(cfg Config) *grpcInstance {
	g := &grpcInstance{cfg: cfg}
	if cfg.Service != nil {
		g.cfg.Target = inProcessTarget
		g.local = serveInProcess(cfg.Service)
	}
	return g
}

// dial makes a connection that is not established yet.
func (g *grpcInstance) dial() (*grpc.ClientConn, error) {
	opts := []grpc.DialOption{
		grpc.WithNoProxy(), sockets.GRPCDialer(),
		// Fixed: to find the best ones gRPC would send a ping after every status.
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
		// An idle connection stays open, because its end is the sign of a restart.
		grpc.WithStatsHandler(&g.disconnects), grpc.WithIdleTimeout(0),
	}
	target := g.cfg.Target
	if g.local != nil {
		target = "passthrough:///" + target
		opts = append(opts, grpc.WithContextDialer(g.local.dial))
	}
	if len(g.cfg.Dial) == 0 {
		opts = append(opts, grpc.WithTransportCredentials(insecure.NewCredentials()))
	}
	conn, err := grpc.NewClient(target, append(opts, g.cfg.Dial...)...)
	if err != nil {
		return nil, fmt.Errorf("%w: instance: dial %s: %w", hastate.ErrInvalid, g.cfg.Target, err)
	}
	return conn, nil
}

// client returns the stub for calls. A connection that is waiting out gRPC's
// back-off is replaced: the server may have come back.
func (g *grpcInstance) client() (pb.InstanceServiceClient, *grpc.ClientConn, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.closed {
		return nil, nil, fmt.Errorf("call instance %s: %w", g.cfg.Target, hastate.ErrClosed)
	}
	if g.conn != nil && g.conn.GetState() == connectivity.TransientFailure {
		_ = g.conn.Close() // it is not connected
		g.conn = nil
	}
	if g.conn == nil {
		conn, err := g.dial()
		if err != nil {
			return nil, nil, err
		}
		g.conn = conn
	}
	return pb.NewInstanceServiceClient(g.conn), g.conn, nil
}

func (g *grpcInstance) Close() error {
	if g.local != nil {
		g.local.close()
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.closed = true
	if g.conn == nil {
		return nil
	}
	conn := g.conn
	g.conn = nil
	return conn.Close()
}

func (g *grpcInstance) Info(ctx context.Context) (Info, error) {
	client, _, err := g.client()
	if err != nil {
		return Info{}, err
	}
	return g.getInfo(ctx, client)
}

// getInfo asks and remembers. A server without GetInfo has no capabilities.
func (g *grpcInstance) getInfo(ctx context.Context, client pb.InstanceServiceClient) (Info, error) {
	ctx, cancel := context.WithTimeout(ctx, g.cfg.Timeout)
	defer cancel()
	resp, err := client.GetInfo(ctx, &pb.GetInfoRequest{})
	g.heardClock(resp.GetClockUs())
	info := Info{
		Engine:        text(resp.GetEngine()),
		EngineVersion: text(resp.GetEngineVersion()),
		Capabilities:  resp.GetCapabilities(),
		Turns:         resp.GetTurns(),
	}
	if status.Code(err) == codes.Unimplemented {
		info = Info{Engine: KindGRPC}
		err = nil
	}
	if err != nil {
		return Info{}, fmt.Errorf("get info of instance %s: %w", g.cfg.Target, fromCall(err))
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.info = &info
	return info, nil
}

// knownInfo is the remembered info, or a fresh one.
func (g *grpcInstance) knownInfo(ctx context.Context, client pb.InstanceServiceClient) (Info, error) {
	g.mu.Lock()
	info := g.info
	g.mu.Unlock()
	if info != nil {
		return *info, nil
	}
	return g.getInfo(ctx, client)
}

// forget drops what was known of a process that is gone.
func (g *grpcInstance) forget() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.info = nil
	g.verified = 0
	g.reading = 0
}

// heardClock notes a reading of the server's clock.
func (g *grpcInstance) heardClock(us uint64) {
	if us == 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.reading = us
	g.readAt = time.Now()
}

// Clock implements Instance.
func (g *grpcInstance) Clock(ctx context.Context, maxAge time.Duration) (uint64, time.Duration, error) {
	reading, age, asked := g.newestReading()
	if reading == 0 && asked || reading != 0 && age <= maxAge {
		return reading, age, nil
	}
	_, err := g.Info(ctx) // without an answer the older reading has to do
	if reading, age, asked = g.newestReading(); reading == 0 && !asked {
		// Not that it shows none: it would count an order from the receipt.
		return 0, 0, fmt.Errorf("read the clock of instance %s: %w", g.cfg.Target, err)
	}
	return reading, age, nil
}

// newestReading is what is known of the server's clock, and whether the server has been
// asked since it was gone.
func (g *grpcInstance) newestReading() (reading uint64, age time.Duration, asked bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.reading != 0 {
		age = time.Since(g.readAt)
	}
	return g.reading, age, g.info != nil
}

// errEndNotSeen is why a port that refuses proves nothing.
var errEndNotSeen = errors.New(
	"the model server refuses connections, but this node did not see it exit: it may be shutting down",
)

// gone reports whether the process certainly is gone: its port refuses connections, and
// the one over which it was heard has ended. A connection that is breaking is waited for
// as long as a probe may take.
func (g *grpcInstance) gone(ctx context.Context) (bool, error) {
	where, err := g.probePort(ctx)
	if where != refused {
		return false, err
	}
	g.mu.Lock()
	live := g.live
	g.mu.Unlock()
	if live != nil {
		select {
		case <-live:
		case <-time.After(g.cfg.Timeout):
			return false, fmt.Errorf("the model server is shutting down: "+
				"it refuses new connections but still responds on an existing one: %w",
				err)
		case <-ctx.Done():
			return false, ctx.Err()
		}
	}
	g.mu.Lock()
	sawEnd := g.sawEnd
	g.mu.Unlock()
	if !sawEnd {
		return false, fmt.Errorf("%w: %w", errEndNotSeen, err)
	}
	g.forget()
	return true, err
}

func (g *grpcInstance) Load(ctx context.Context, model *pb.ModelRef) error {
	client, _, err := g.client()
	if err != nil {
		return err
	}
	ctx, cancel := retry.DefaultTimeout(ctx, DefaultLoadTimeout)
	defer cancel()
	info, err := g.knownInfo(ctx, client)
	if err != nil {
		return err
	}
	if !info.Has(pb.Capability_CAPABILITY_LOAD) {
		return fmt.Errorf("%w: instance %s cannot load a model on request: specify the model at startup",
			hastate.ErrPrecondition, g.cfg.Target)
	}
	_, err = client.Load(ctx, &pb.LoadRequest{Model: model})
	if err == nil {
		return nil
	}
	if outcomeUnknown(err) {
		return &hastate.OutcomeUnknownError{Reason: fmt.Sprintf("load at instance %s: %v", g.cfg.Target, err)}
	}
	return fmt.Errorf("load model at instance %s: %w", g.cfg.Target, fromCall(err))
}

// reserve shortens the deadline of ctx so that one probe still fits in before
// the caller's own deadline.
func reserve(ctx context.Context, probe time.Duration) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(probe, time.Until(deadline)/4)))
}

// fromCall is hastate.FromStatus, and an expired deadline matches
// context.DeadlineExceeded.
func fromCall(err error) error {
	if status.Code(err) == codes.DeadlineExceeded {
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, err)
	}
	return hastate.FromStatus(err)
}

// outcomeUnknown reports whether a call that failed with err may have had an
// effect.
func outcomeUnknown(err error) bool {
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return true
	}
	switch status.Code(err) {
	case codes.InvalidArgument, codes.FailedPrecondition, codes.Unimplemented, codes.NotFound, codes.AlreadyExists,
		codes.PermissionDenied, codes.Unauthenticated, codes.ResourceExhausted, codes.OutOfRange:
		return false
	}
	return true
}
