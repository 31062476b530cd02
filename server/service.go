// SPDX-License-Identifier: Apache-2.0

package server

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/state/modelref"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// A lease is counted shorter by 1/clockRateDivisor, the bound on the error of a clock's rate.
	clockRateDivisor = 100
	// defaultDrain is the time for a drain whose request names none.
	defaultDrain = 30 * time.Second

	minStatusInterval = 10 * time.Millisecond
	maxStatusInterval = time.Minute
)

// service translates the node's calls for a Server.
type service struct {
	pb.UnimplementedInstanceServiceServer

	server *Server
}

func millis(ms uint32) time.Duration { return time.Duration(ms) * time.Millisecond }

func (v service) GetInfo(context.Context, *pb.GetInfoRequest) (*pb.GetInfoResponse, error) {
	cfg := v.server.cfg
	capabilities := []pb.Capability{
		pb.Capability_CAPABILITY_STATUS, pb.Capability_CAPABILITY_LEASE, pb.Capability_CAPABILITY_DRAIN,
	}
	if cfg.OnLoad != nil {
		capabilities = append(capabilities, pb.Capability_CAPABILITY_LOAD)
	}
	return &pb.GetInfoResponse{
		Engine:       "go",
		Capabilities: capabilities,
		ClockUs:      cfg.Clock.Now().Micros(),
		Turns:        cfg.Turns,
	}, nil
}

// UseClient is how an embedded node supplies a client. Config.Client comes first.
func (v service) UseClient(c *client.Client) {
	s := v.server
	s.mu.Lock()
	defer s.mu.Unlock()
	s.client = cmp.Or(s.cfg.Client, c)
}

func (v service) WatchStatus(
	req *pb.WatchStatusRequest,
	stream grpc.ServerStreamingServer[pb.WatchStatusResponse],
) error {
	s := v.server
	interval := cmp.Or(millis(req.GetIntervalMs()), time.Second)
	tick := time.NewTicker(min(max(interval, minStatusInterval), maxStatusInterval))
	defer tick.Stop()
	for {
		s.mu.Lock()
		status := s.status()
		changed := s.changed
		s.mu.Unlock()
		if err := stream.Send(status); err != nil {
			return err
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-stream.Context().Done():
			return hastate.ToStatus(stream.Context().Err())
		}
	}
}

func (v service) Promote(ctx context.Context, req *pb.PromoteRequest) (*pb.PromoteResponse, error) {
	s := v.server
	s.mu.Lock()
	defer s.mu.Unlock()
	g, err := s.grantOf(req)
	if err != nil {
		return nil, hastate.ToStatus(err)
	}
	if err := s.promote(ctx, g); err != nil {
		return nil, hastate.ToStatus(err)
	}
	status := s.status()
	return &pb.PromoteResponse{State: status.GetState(), Model: s.model, ClockUs: status.GetClockUs()}, nil
}

// grantOf checks a Promote request. mu must be held.
func (s *Server) grantOf(req *pb.PromoteRequest) (grant, error) {
	if err := s.checkCall(req.GetGroup(), req.GetEpoch()); err != nil {
		return grant{}, err
	}
	wanted := req.GetModel().GetDigest()
	if s.model != nil && wanted != "" && !modelref.Same(s.model, req.GetModel()) {
		return grant{}, refusal("this server has the model %s:%s (%q), but the group requires %q",
			s.model.GetName(), s.model.GetVersion(), s.model.GetDigest(), wanted)
	}

	// The lease counts from the node's reading of our clock, since the call may have been delayed.
	now := s.cfg.Clock.Now()
	start := cmp.Or(clock.FromMicros(req.GetClockUs()), now)
	if start > now {
		return grant{}, refusal("clock_us is ahead of this server's clock")
	}
	g := grant{epoch: req.GetEpoch(), length: millis(req.GetLeaseMs()), validUntil: never, draining: req.GetDraining()}
	if g.length > 0 { // a node always sets it; see adapter.Promotion.Lease
		g.validUntil = start.Add(g.length - g.length/clockRateDivisor)
	}
	return g, nil
}

// checkCall refuses a call without an epoch or for another group. Without Config.Group, the first
// call sets the group. mu must be held.
func (s *Server) checkCall(group string, epoch uint64) error {
	if epoch == 0 {
		return fmt.Errorf("%w: the epoch is missing", hastate.ErrInvalid)
	}
	s.group = cmp.Or(s.group, group, hastate.DefaultGroup)
	if group != "" && group != s.group {
		return fmt.Errorf("%w: this server belongs to group %q, not %q", hastate.ErrInvalid, s.group, group)
	}
	return nil
}

func (v service) Demote(ctx context.Context, req *pb.DemoteRequest) (*pb.DemoteResponse, error) {
	var grace time.Duration
	if req.GetMode() == pb.DemoteMode_DEMOTE_MODE_DRAIN {
		grace = cmp.Or(millis(req.GetDeadlineMs()), defaultDrain)
	}
	s := v.server
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkCall(req.GetGroup(), req.GetEpoch()); err != nil {
		return nil, hastate.ToStatus(err)
	}
	if err := s.demote(ctx, req.GetEpoch(), grace); err != nil {
		return nil, hastate.ToStatus(err)
	}
	return &pb.DemoteResponse{State: s.status().GetState()}, nil
}

func (v service) Load(ctx context.Context, req *pb.LoadRequest) (*pb.LoadResponse, error) {
	s := v.server
	if s.cfg.OnLoad == nil || req.GetModel() == nil {
		return nil, hastate.ToStatus(fmt.Errorf("%w: loading needs a model and Config.OnLoad", hastate.ErrInvalid))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.load(ctx, req.GetModel()); err != nil {
		return nil, hastate.ToStatus(err)
	}
	return &pb.LoadResponse{State: s.status().GetState()}, nil
}

// Drain keeps new requests out, and reports until the running ones are done. If the call ends
// first, requests are taken again.
func (v service) Drain(req *pb.DrainRequest, stream grpc.ServerStreamingServer[pb.DrainResponse]) error {
	ctx, cancel := context.WithTimeout(stream.Context(), cmp.Or(millis(req.GetDeadlineMs()), defaultDrain))
	defer cancel()
	s := v.server
	s.mu.Lock()
	defer s.mu.Unlock()
	lease := cmp.Or(s.lease, &Lease{}) // a standby has nothing to keep out
	lease.drains++
	s.notify()
	for {
		running := s.inFlight
		s.mu.Unlock()
		err := stream.Send(&pb.DrainResponse{InFlight: running, Done: running == 0})
		s.mu.Lock()
		if running == 0 {
			return err
		}
		// A failed Send ends ctx.
		if err := s.await(ctx, func() bool { return s.inFlight != running }); err != nil {
			lease.drains--
			s.notify()
			return hastate.ToStatus(err)
		}
	}
}
