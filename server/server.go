// SPDX-License-Identifier: Apache-2.0

package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/base/turn"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var (
	// ErrNotPrimary means that the server is a standby, or that the lease has ended.
	ErrNotPrimary = errors.New("this server is not the primary")
	// ErrDraining means that the server is giving up the role. It matches ErrNotPrimary.
	ErrDraining = fmt.Errorf("%w: it is draining", ErrNotPrimary)

	errExpired  = fmt.Errorf("%w: its lease has expired", ErrNotPrimary)
	errDemoted  = fmt.Errorf("%w: it was demoted", ErrNotPrimary)
	errIdle     = fmt.Errorf("%w, and the stream is idle", ErrDraining)
	errReplaced = fmt.Errorf("%w: a newer epoch has begun", ErrNotPrimary)
)

// stopTimeout is how long Close waits for canceled work to return.
const stopTimeout = 5 * time.Second

// Config configures a Server. Every field is optional. OnPromote, WhilePrimary and OnDemote run in
// that order, one at a time.
type Config struct {
	// Client stores the sessions of Lease.Sessions. The Server does not close it. Without one,
	// Start makes its own, and an embedded node supplies one.
	Client *client.Client
	// Group makes the server refuse a node of another group. By default it takes its node's.
	Group string
	// Turns are the requests that Handler runs as turns, such as "POST:/chats/*". In the path, * is one
	// segment, and a final ** is any rest. Every such request must reach a Handler.
	//
	// A turn's writes to conversations, made with the request's context, are committed together with
	// its response. An error or a status from 400 on discards them. A repeat with the same
	// Idempotency-Key gets the stored response. A gate supplies that key, and repeats the request if
	// the primary is lost.
	Turns []string

	// OnPromote prepares the server before it takes work, as with a self-test. An error refuses the
	// promotion. ctx ends after the group's promote timeout, and when OnPromote returns. The node
	// renews no lease meanwhile, so actions that others can see belong in WhilePrimary.
	OnPromote func(ctx context.Context, lease *Lease) error
	// WhilePrimary is the primary's background work. It must return when ctx ends, which a demotion
	// waits for. An earlier return with an error gives up the role, and one with nil keeps it.
	WhilePrimary func(ctx context.Context, lease *Lease) error
	// OnDemote cleans up after each promotion, even a failed one, when its lease has ended for any
	// reason. After an error, the server is reported as failed until the node's retry succeeds.
	// The lease's requests have been canceled, but may not have returned yet.
	OnDemote func(lease *Lease) error
	// OnLoad replaces the model with another version. It enables rollouts.
	OnLoad func(ctx context.Context, model *pb.ModelRef) error

	// Model is the version that the server starts with.
	Model *pb.ModelRef
	// Loading keeps the server from being promoted until SetReady.
	Loading bool
	// StallTimeout, unless 0, reports the server as failed while requests run for this long and
	// none calls Server.Progress or ends.
	StallTimeout time.Duration
	// Logger gets the changes of role and the errors of handlers. The default is slog.Default().
	Logger *slog.Logger
	// Clock replaces CLOCK_BOOTTIME in hastate's own tests.
	Clock clock.Clock
}

func (cfg *Config) validate() error {
	if err := turn.Patterns(cfg.Turns).Validate(); err != nil {
		return fmt.Errorf("%w: Config.Turns: %w", hastate.ErrInvalid, err)
	}
	return nil
}

// Server is a candidate for primary. It is safe for concurrent use.
type Server struct {
	cfg Config
	// ownClient is the Client that Start has made, or nil.
	ownClient *client.Client
	// address is where Start was told to take requests.
	address string
	// turns has the *runningTurn of each record's ID.
	turns sync.Map

	mu sync.Mutex // guards all below, and the mutable fields of each Lease
	// changed is closed and replaced at each change that a caller may be waiting for.
	changed chan struct{}
	// listeners are the gRPC servers of Listen.
	listeners []*grpc.Server
	closing   bool
	// client is Config.Client, or else that of an embedded node. It may be nil.
	client *client.Client

	group string
	// newest is the highest epoch seen.
	newest uint64
	// newestIsOver is set once that epoch can never be promoted again.
	newestIsOver bool
	// lease is nil on a standby.
	lease *Lease
	// inCallbacks is set from the start of a promotion until its OnDemote has returned.
	inCallbacks bool
	// failedDemotion is the lease whose OnDemote has failed, or nil.
	failedDemotion *Lease

	state  pb.InstanceState
	reason string
	model  *pb.ModelRef
	// loading is set while OnLoad runs.
	loading bool

	inFlight uint32
	queued   uint32
	steps    uint64
	// progressedAt is when the running requests last made progress.
	progressedAt time.Time
}

// New returns a standby, which no node can reach until Listen or Service connects them.
func New(cfg Config) *Server {
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())
	if cfg.Clock == nil {
		cfg.Clock = clock.Boot{}
	}
	s := &Server{
		cfg:     cfg,
		changed: make(chan struct{}),
		client:  cfg.Client,
		group:   cfg.Group,
		state:   pb.InstanceState_INSTANCE_STATE_READY,
		model:   cfg.Model,
	}
	if cfg.Loading {
		s.setState(pb.InstanceState_INSTANCE_STATE_LOADING, "starting")
	}
	if err := cfg.validate(); err != nil {
		s.setState(pb.InstanceState_INSTANCE_STATE_FAILED, err.Error())
	}
	return s
}

// Listen serves the hanode beside this process in the background, until Close. The address is the
// node's --instance-target. It is unauthenticated, so it must be on loopback.
func (s *Server) Listen(address string) error {
	if err := s.cfg.validate(); err != nil {
		return err
	}
	host, _, err := net.SplitHostPort(address)
	isLoopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	if err != nil || !isLoopback {
		return fmt.Errorf("%w: %q must be a loopback address such as 127.0.0.1:9101, "+
			"because anyone who reaches it can promote this server", hastate.ErrInvalid, address)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closing {
		return fmt.Errorf("listen for the node: %w", hastate.ErrClosed)
	}
	listener, err := sockets.Listen(address)
	if err != nil {
		return fmt.Errorf("listen for the node: %w", err)
	}
	rpc := grpc.NewServer()
	pb.RegisterInstanceServiceServer(rpc, s.Service())
	s.listeners = append(s.listeners, rpc)
	go func() {
		err := rpc.Serve(listener)
		if err != nil && !errors.Is(err, grpc.ErrServerStopped) {
			s.cfg.Logger.Error("hastate: the node can no longer connect", "error", err)
		}
	}()
	return nil
}

// Service returns the InstanceService. For an embedded node, put it in adapter.Config.Service.
func (s *Server) Service() pb.InstanceServiceServer { return service{server: s} }

// Drain gives up the role for good, as before an exit. It refuses new requests, lets the running
// ones finish until ctx ends, and then ends the lease. Call Close afterward.
func (s *Server) Drain(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	s.notify()
	_ = s.await(ctx, func() bool { return s.inFlight == 0 }) // the rest are canceled next
	s.endLease(ErrDraining)
}

// Close ends the lease at once, waits up to 5 s for requests and callbacks, and closes the port. If
// they still run, it fails and leaves the port open: to the node, a closed port means no work.
func (s *Server) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	s.mu.Lock()
	s.closing = true
	s.endLease(ErrDraining)
	err := s.awaitStopped(ctx)
	listeners := s.listeners
	s.mu.Unlock()
	if err != nil {
		return fmt.Errorf("close the server: %w", err)
	}
	for _, rpc := range listeners {
		rpc.Stop()
	}
	if s.ownClient != nil {
		return s.ownClient.Close()
	}
	return nil
}

// notify wakes the callers of await. mu must be held.
func (s *Server) notify() {
	if s.lease != nil {
		s.lease.showDrain(s.draining() || s.lease.drainAnnounced)
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// await waits until done reports true or ctx ends. mu must be held, and is released meanwhile. ctx
// is used only then, because the context of a lease takes mu.
func (s *Server) await(ctx context.Context, done func() bool) error {
	for !done() {
		changed := s.changed
		s.mu.Unlock()
		var err error
		select {
		case <-changed:
		case <-ctx.Done():
			err = ctx.Err()
		}
		s.mu.Lock()
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitStopped waits until nothing runs under any epoch. mu must be held.
func (s *Server) awaitStopped(ctx context.Context) error {
	err := s.await(ctx, func() bool { return s.inFlight == 0 && !s.inCallbacks })
	if err != nil {
		return fmt.Errorf("%d requests or a callback are still running: %w", s.inFlight, err)
	}
	return nil
}
