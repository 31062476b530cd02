// SPDX-License-Identifier: Apache-2.0

package server

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/modelref"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// SetReady reports that the server can serve, after Config.Loading or SetFailed. model is the
// version that it has now, or nil for no change.
func (s *Server) SetReady(model *pb.ModelRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if model != nil {
		s.model = model
	}
	s.setState(pb.InstanceState_INSTANCE_STATE_READY, "")
}

// SetFailed reports that the server cannot serve, so that the node fails over.
func (s *Server) SetFailed(reason string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setState(pb.InstanceState_INSTANCE_STATE_FAILED, reason)
}

func (s *Server) setState(state pb.InstanceState, reason string) {
	s.state = state
	s.reason = reason
	s.notify()
}

// Progress reports one unit of work, such as a token. It tells a busy server from a hung one.
func (s *Server) Progress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.steps++
	s.progressedAt = time.Now()
}

// SetQueued reports how many requests wait in a queue of the program's own.
func (s *Server) SetQueued(requests uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.queued = requests
}

// Status returns what the server reports to its node, as for a health page.
func (s *Server) Status() *pb.WatchStatusResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status()
}

func (s *Server) status() *pb.WatchStatusResponse {
	s.expire()
	state, reason := s.health()
	status := &pb.WatchStatusResponse{
		State:      state,
		Reason:     strings.ToValidUTF8(reason[:min(len(reason), hastate.MaxTextBytes)], "?"),
		Role:       pb.Role_ROLE_STANDBY,
		Epoch:      s.newest,
		InFlight:   s.inFlight,
		Queued:     s.queued,
		StepsTotal: s.steps,
		ClockUs:    s.cfg.Clock.Now().Micros(),
	}
	if s.model != nil {
		status.Models = []*pb.ModelRef{s.model}
	}
	switch {
	case s.lease != nil && s.lease.phase != promoting:
		status.Role = pb.Role_ROLE_PRIMARY
	case s.inCallbacks || s.failedDemotion != nil:
		// After a Demote that timed out, the node takes a standby without requests for stopped.
		status.InFlight = max(s.inFlight, 1)
	}
	return status
}

// health returns the state to report, and its reason. mu must be held.
func (s *Server) health() (pb.InstanceState, string) {
	timeout := s.cfg.StallTimeout
	stalled := timeout > 0 && s.inFlight > 0 && time.Since(s.progressedAt) > timeout
	switch {
	case s.failedDemotion != nil:
		return pb.InstanceState_INSTANCE_STATE_FAILED, s.failedDemotion.demoteErr.Error()
	case s.state != pb.InstanceState_INSTANCE_STATE_READY:
		return s.state, s.reason
	case stalled:
		return pb.InstanceState_INSTANCE_STATE_FAILED, fmt.Sprintf("requests have made no progress for %v", timeout)
	case s.closing:
		return pb.InstanceState_INSTANCE_STATE_DRAINING, "shutting down"
	case s.draining():
		return pb.InstanceState_INSTANCE_STATE_DRAINING, "being demoted"
	}
	return s.state, ""
}

// load runs OnLoad, unless the server has that model. mu must be held, and is released meanwhile.
func (s *Server) load(ctx context.Context, model *pb.ModelRef) error {
	if err := s.await(ctx, func() bool { return !s.loading }); err != nil {
		return fmt.Errorf("another model is still being loaded: %w", err)
	}
	if modelref.Same(model, s.model) {
		return nil
	}
	s.loading = true
	s.model = nil // a failed load may have replaced part of the old one
	s.setState(pb.InstanceState_INSTANCE_STATE_LOADING, "loading "+model.GetName()+":"+model.GetVersion())

	err := s.runOnLoad(ctx, model)
	s.loading = false
	if err != nil {
		s.setState(pb.InstanceState_INSTANCE_STATE_LIVE, "OnLoad failed: "+err.Error())
		return refusal("%s", s.reason)
	}
	s.model = model
	s.setState(pb.InstanceState_INSTANCE_STATE_READY, "")
	return nil
}

// runOnLoad calls OnLoad without mu, which it takes again even after a panic.
func (s *Server) runOnLoad(ctx context.Context, model *pb.ModelRef) error {
	s.mu.Unlock()
	defer s.mu.Lock()
	return s.cfg.OnLoad(ctx, model)
}
