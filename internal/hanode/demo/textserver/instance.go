// SPDX-License-Identifier: Apache-2.0

package textserver

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

// Package server implements InstanceService. The methods here pass the node's calls on to it, and
// let POST /fault/hang block them. A server without that fault only calls server.Server.Listen.

var errLoading = errors.New("the model is being trained")

// selfTest generates one token before the server becomes the primary.
func (s *Server) selfTest(context.Context, *server.Lease) error {
	if s.model().Speak(s.cfg.Seed, "self-test").Next(nil) == "" {
		return errors.New("the self-test produced no token")
	}
	s.role.Progress()
	return nil
}

// GetInfo says what the server can do.
func (s *Server) GetInfo(ctx context.Context, req *pb.GetInfoRequest) (*pb.GetInfoResponse, error) {
	if err := s.fault.wait(ctx); err != nil {
		return nil, hastate.ToStatus(err)
	}
	info, err := s.role.Service().GetInfo(ctx, req)
	if err != nil {
		return nil, err
	}
	info.Engine = ModelName
	info.EngineVersion = "1"
	info.Capabilities = append(info.Capabilities, pb.Capability_CAPABILITY_LOAD)
	return info, nil
}

// WatchStatus sends the status at once, on every change and each interval.
func (s *Server) WatchStatus(
	req *pb.WatchStatusRequest,
	stream grpc.ServerStreamingServer[pb.WatchStatusResponse],
) error {
	return s.role.Service().WatchStatus(req, hangingStream{stream, &s.fault})
}

// hangingStream sends no status during a hang.
type hangingStream struct {
	grpc.ServerStreamingServer[pb.WatchStatusResponse]

	fault *fault
}

func (h hangingStream) Send(status *pb.WatchStatusResponse) error {
	if err := h.fault.wait(h.Context()); err != nil {
		return hastate.ToStatus(err)
	}
	return h.ServerStreamingServer.Send(status)
}

// Load succeeds for the one model that there is.
func (s *Server) Load(ctx context.Context, req *pb.LoadRequest) (*pb.LoadResponse, error) {
	if err := s.fault.wait(ctx); err != nil {
		return nil, hastate.ToStatus(err)
	}
	if err := s.checkModel(req.GetModel()); err != nil {
		return nil, hastate.ToStatus(err)
	}
	return &pb.LoadResponse{State: s.role.Status().GetState()}, nil
}

// checkModel refuses a model that is not ours.
func (s *Server) checkModel(asked *pb.ModelRef) error {
	ref := s.ref()
	if ref == nil {
		return fmt.Errorf("%w: %w: ask again", hastate.ErrPrecondition, errLoading)
	}
	if d := asked.GetDigest(); d != "" && d != ref.GetDigest() {
		return fmt.Errorf("%w: this server has the model %s only, not %s", hastate.ErrPrecondition, ref.GetDigest(), d)
	}
	return nil
}

// Promote makes the server the primary, or renews its lease.
func (s *Server) Promote(ctx context.Context, req *pb.PromoteRequest) (*pb.PromoteResponse, error) {
	if err := s.fault.wait(ctx); err != nil {
		return nil, hastate.ToStatus(err)
	}
	return s.role.Service().Promote(ctx, req)
}

// Demote ends primaryship. When it succeeds no request is left under the epoch.
func (s *Server) Demote(ctx context.Context, req *pb.DemoteRequest) (*pb.DemoteResponse, error) {
	if err := s.fault.wait(ctx); err != nil {
		return nil, hastate.ToStatus(err)
	}
	return s.role.Service().Demote(ctx, req)
}

// Drain takes no more requests and reports until the running ones are done. If
// the caller goes away or the deadline passes first, requests are taken again.
func (s *Server) Drain(req *pb.DrainRequest, stream grpc.ServerStreamingServer[pb.DrainResponse]) error {
	if err := s.fault.wait(stream.Context()); err != nil {
		return hastate.ToStatus(err)
	}
	return s.role.Service().Drain(req, stream)
}
