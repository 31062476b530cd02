// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Instance is a model server in this process that does what a test wants. It
// keeps the rules of InstanceService unless told otherwise.
type Instance struct {
	pb.UnimplementedInstanceServiceServer

	tb      testing.TB
	address string

	// mu guards all below.
	mu     sync.Mutex
	server *grpc.Server
	done   chan struct{}
	// changed is closed and replaced when the status changes.
	changed chan struct{}
	// hung is open while calls must not return; nil: they return.
	hung  chan struct{}
	state pb.InstanceState
	role  pb.Role
	epoch uint64
	// refuse makes Promote fail.
	refuse error
	// clings makes Demote fail.
	clings bool
	// promoted are the epochs that were accepted, in order.
	promoted []uint64
	inFlight uint32
	// model is what it has; nil: it says nothing of models and loads none.
	model *pb.ModelRef
	// broken are the digests that it fails to load.
	broken map[string]bool
	// held is open while loads must not end; nil: they end.
	held chan struct{}
}

// newInstance starts a READY model server.
func newInstance(tb testing.TB, model *pb.ModelRef) *Instance {
	tb.Helper()
	in := &Instance{
		tb:      tb,
		changed: make(chan struct{}),
		model:   model,
		broken:  map[string]bool{},
		state:   pb.InstanceState_INSTANCE_STATE_READY,
		role:    pb.Role_ROLE_STANDBY,
	}
	in.start(newAddress(tb))
	tb.Cleanup(in.Kill)
	return in
}

func (in *Instance) start(address string) {
	in.tb.Helper()
	var l net.Listener
	var err error
	for try := 0; ; try++ { // the port of a server that was just killed may linger
		if l, err = sockets.Listen(address); err == nil {
			break
		}
		if try == 100 {
			in.tb.Fatalf("start instance: %v", err)
		}
		_ = retry.Sleep(context.Background(), 10*time.Millisecond) // cannot fail
	}
	server, done := grpc.NewServer(), make(chan struct{})
	pb.RegisterInstanceServiceServer(server, in)
	go func() {
		defer close(done)
		_ = server.Serve(l) // it ends with Stop
	}()
	in.mu.Lock()
	defer in.mu.Unlock()
	in.server, in.done, in.address = server, done, l.Addr().String()
}

// Address is where the server listens.
func (in *Instance) Address() string { return in.address }

// Kill ends the server as SIGKILL would: connections break, the port refuses.
func (in *Instance) Kill() {
	in.Resume()
	in.mu.Lock()
	server, done := in.server, in.done
	in.server = nil
	in.mu.Unlock()
	if server != nil {
		server.Stop()
		<-done
	}
}

// Restart starts a killed server anew: a standby that has seen no epoch.
func (in *Instance) Restart() {
	in.tb.Helper()
	in.mu.Lock()
	in.role, in.epoch, in.state = pb.Role_ROLE_STANDBY, 0, pb.InstanceState_INSTANCE_STATE_READY
	in.mu.Unlock()
	in.start(in.address)
}

// Hang lets every call hang until Resume.
func (in *Instance) Hang() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.hung == nil {
		in.hung = make(chan struct{})
		in.notify()
	}
}

// Resume ends Hang.
func (in *Instance) Resume() {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.hung != nil {
		close(in.hung)
		in.hung = nil
	}
}

// SetState changes what the server says of itself.
func (in *Instance) SetState(s pb.InstanceState) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.state = s
	in.notify()
}

// RefusePromotion makes Promote fail, or not any more.
func (in *Instance) RefusePromotion(yes bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.refuse = nil
	if yes {
		// As servers say it: with a stack.
		in.refuse = status.Error(codes.Internal, "out of memory\n\tat load_weights\n\tat promote")
	}
}

// RefuseDemotion makes Demote fail, or not any more.
func (in *Instance) RefuseDemotion(yes bool) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.clings = yes
}

// Role is what the server was last told to be.
func (in *Instance) Role() pb.Role {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.role
}

// Promoted are the epochs that Promote has accepted.
func (in *Instance) Promoted() []uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return append([]uint64(nil), in.promoted...)
}

func (in *Instance) notify() {
	close(in.changed)
	in.changed = make(chan struct{})
}

// stall waits while the server hangs.
func (in *Instance) stall(ctx context.Context) error {
	in.mu.Lock()
	hung := in.hung
	in.mu.Unlock()
	if hung == nil {
		return nil
	}
	select {
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-hung:
		return nil
	}
}

// GetInfo implements InstanceService.
func (in *Instance) GetInfo(ctx context.Context, _ *pb.GetInfoRequest) (*pb.GetInfoResponse, error) {
	info := &pb.GetInfoResponse{Engine: "fake", Capabilities: []pb.Capability{pb.Capability_CAPABILITY_STATUS}}
	if in.Model() != nil {
		info.Capabilities = append(info.Capabilities, pb.Capability_CAPABILITY_LOAD)
	}
	return info, in.stall(ctx)
}

// WatchStatus implements InstanceService.
func (in *Instance) WatchStatus(
	req *pb.WatchStatusRequest,
	stream grpc.ServerStreamingServer[pb.WatchStatusResponse],
) error {
	every := time.Second
	if ms := req.GetIntervalMs(); ms > 0 {
		every = time.Duration(ms) * time.Millisecond
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		if err := in.stall(stream.Context()); err != nil {
			return err
		}
		in.mu.Lock()
		changed := in.changed
		msg := &pb.WatchStatusResponse{State: in.state, Role: in.role, Epoch: in.epoch, InFlight: in.inFlight}
		if in.model != nil {
			msg.Models = []*pb.ModelRef{in.model}
		}
		in.mu.Unlock()
		if err := stream.Send(msg); err != nil {
			return err
		}
		select {
		case <-stream.Context().Done():
			return nil
		case <-changed:
		case <-tick.C:
		}
	}
}

// Model is what the server has in memory.
func (in *Instance) Model() *pb.ModelRef {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.model
}

// BreakModel lets the server fail its self-test with a model from now on.
func (in *Instance) BreakModel(digest string) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.broken[digest] = true
}

// HoldLoads lets loads go on for ever, until it is released.
func (in *Instance) HoldLoads() (release func()) {
	in.mu.Lock()
	defer in.mu.Unlock()
	held := make(chan struct{})
	in.held = held
	return sync.OnceFunc(func() { close(held) })
}

// Load implements InstanceService. A primary must not be asked.
func (in *Instance) Load(ctx context.Context, req *pb.LoadRequest) (*pb.LoadResponse, error) {
	if err := in.stall(ctx); err != nil {
		return nil, err
	}
	in.mu.Lock()
	held := in.held
	if in.role == pb.Role_ROLE_PRIMARY {
		in.tb.Errorf("the primary at %s is told to load %v", in.address, req.GetModel())
	}
	in.state = pb.InstanceState_INSTANCE_STATE_LOADING
	in.notify()
	in.mu.Unlock()
	if held != nil {
		select {
		case <-held:
		case <-ctx.Done():
		}
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.state = pb.InstanceState_INSTANCE_STATE_READY
	defer in.notify()
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	if in.broken[req.GetModel().GetDigest()] {
		return nil, status.Error(codes.Internal, "the canary failed: 0 tokens")
	}
	in.model = req.GetModel()
	return &pb.LoadResponse{State: in.state}, nil
}

// Promote implements InstanceService.
func (in *Instance) Promote(ctx context.Context, req *pb.PromoteRequest) (*pb.PromoteResponse, error) {
	if err := in.stall(ctx); err != nil {
		return nil, err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if req.GetEpoch() < in.epoch || req.GetEpoch() == in.epoch && in.role == pb.Role_ROLE_STANDBY {
		return nil, hastate.ToStatus(&hastate.FencedError{
			Group:       req.GetGroup(),
			Epoch:       req.GetEpoch(),
			NewestEpoch: in.epoch,
		})
	}
	if in.refuse != nil {
		return nil, in.refuse
	}
	if want := req.GetModel().GetDigest(); in.model != nil && want != "" && want != in.model.GetDigest() {
		return nil, status.Errorf(codes.FailedPrecondition, "it has model %s, not %s", in.model.GetDigest(), want)
	}
	if req.GetEpoch() != in.epoch || in.role != pb.Role_ROLE_PRIMARY {
		in.promoted = append(in.promoted, req.GetEpoch())
		in.epoch, in.role = req.GetEpoch(), pb.Role_ROLE_PRIMARY
		in.notify()
	}
	return &pb.PromoteResponse{State: in.state, Model: req.GetModel()}, nil
}

// Demote implements InstanceService.
func (in *Instance) Demote(ctx context.Context, req *pb.DemoteRequest) (*pb.DemoteResponse, error) {
	if err := in.stall(ctx); err != nil {
		return nil, err
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.clings {
		return nil, status.Error(codes.Internal, "it is busy")
	}
	if req.GetEpoch() < in.epoch {
		return nil, hastate.ToStatus(&hastate.FencedError{
			Group:       req.GetGroup(),
			Epoch:       req.GetEpoch(),
			NewestEpoch: in.epoch,
		})
	}
	in.epoch = req.GetEpoch()
	in.role = pb.Role_ROLE_STANDBY
	in.notify()
	return &pb.DemoteResponse{State: in.state}, nil
}
