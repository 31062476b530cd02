// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The names of grpc.health.v1. "" is the process.
const (
	// HealthReady: this node knows a leader and is caught up.
	HealthReady = "hastate.ready"
	// HealthPrimary: the instance beside this node is the primary of its group;
	// HealthPrimary/GROUP for one group.
	HealthPrimary = "hastate.primary"
)

const (
	// healthEvery is how often health is looked at although nothing has changed:
	// leases run out without an event.
	healthEvery = 100 * time.Millisecond
	// readyLag is how many entries a ready node may be behind.
	readyLag = 256
	// maxOwnEntries bounds the search for the newest command in the log.
	maxOwnEntries = 1024
)

// Run keeps grpc.health.v1 up to date until ctx ends, while anybody watches it. Then nothing
// is serving.
func (s *Services) Run(ctx context.Context) error {
	defer s.health.Shutdown()
	s.noteHealth()
	for {
		if s.healthWatches.Load() == 0 {
			select {
			case <-ctx.Done():
				return nil
			case <-s.healthWatched:
			}
		}
		changed := s.cfg.State.Changed()
		s.noteHealth()
		if retry.SleepOrWake(ctx, clock.InAligned(healthEvery), changed) != nil {
			return nil
		}
	}
}

// noteHealth looks how this node stands.
func (s *Services) noteHealth() {
	s.healthMu.Lock()
	defer s.healthMu.Unlock()
	set := func(name string, serving bool) {
		if was, ok := s.healthTold[name]; ok && was == serving {
			return
		}
		s.healthTold[name] = serving
		status := healthpb.HealthCheckResponse_NOT_SERVING
		if serving {
			status = healthpb.HealthCheckResponse_SERVING
		}
		s.health.SetServingStatus(name, status)
	}
	set("", true)
	set(HealthReady, s.Ready() == nil)
	primaries := s.primaryHere()
	for name := range s.healthTold {
		if _, ok := primaries[name]; !ok && name != "" && name != HealthReady && name != HealthPrimary {
			set(name, false)
		}
	}
	anywhere := false
	for name, serving := range primaries {
		set(name, serving)
		anywhere = anywhere || serving
	}
	set(HealthPrimary, anywhere)
}

// healthServer looks how the node stands when it is asked, and at the lease once more: it
// may have run out while the process was frozen.
type healthServer struct {
	*health.Server
	s *Services
}

// Check answers for one name.
func (h *healthServer) Check(
	ctx context.Context,
	req *healthpb.HealthCheckRequest,
) (*healthpb.HealthCheckResponse, error) {
	if req.GetService() != "" { // the process answers also while its disk hangs
		h.s.noteHealth()
	}
	res, err := h.Server.Check(ctx, req)
	if err == nil && res.GetStatus() == healthpb.HealthCheckResponse_SERVING && !h.s.stillPrimary(req.GetService()) {
		res = &healthpb.HealthCheckResponse{Status: healthpb.HealthCheckResponse_NOT_SERVING}
	}
	return res, err
}

// List answers for all names.
func (h *healthServer) List(
	ctx context.Context,
	req *healthpb.HealthListRequest,
) (*healthpb.HealthListResponse, error) {
	h.s.noteHealth()
	return h.Server.List(ctx, req)
}

// Watch tells of changes until its context ends.
func (h *healthServer) Watch(req *healthpb.HealthCheckRequest, stream healthpb.Health_WatchServer) error {
	h.s.healthWatches.Add(1)
	defer h.s.healthWatches.Add(-1)
	h.s.noteHealth() // for the first answer
	retry.Wake(h.s.healthWatched)
	return h.Server.Watch(req, stream)
}

// stillPrimary is true for the names that are not about primaryship.
func (s *Services) stillPrimary(name string) bool {
	if group, ok := strings.CutPrefix(name, HealthPrimary+"/"); ok {
		return s.IsPrimary(group)
	}
	if name != HealthPrimary {
		return true
	}
	for _, primary := range s.primaryHere() {
		if primary {
			return true
		}
	}
	return false
}

// primaryHere tells for each group with an instance beside this node whether
// that instance is the primary, by health name.
func (s *Services) primaryHere() map[string]bool {
	out := make(map[string]bool)
	for _, inst := range s.cfg.State.Instances("") {
		if inst.GetNodeId() == s.cfg.NodeID {
			out[HealthPrimary+"/"+inst.GetGroup()] = s.IsPrimary(inst.GetGroup())
		}
	}
	return out
}

// IsPrimary reports whether the instance beside this node is the primary of a
// group: by the record, and by the holder's own view of its lease.
func (s *Services) IsPrimary(group string) bool {
	g, ok := s.cfg.State.Group(group)
	if !ok || g.GetHolder() != s.cfg.NodeID || g.GetPhase() != pb.GroupPhase_GROUP_PHASE_SERVING {
		return false
	}
	h, ok := s.cfg.Holders.For(group)
	return ok && h.Holds()
}

// Ready says why this node is not ready, nil if it is: it knows a leader and is
// caught up.
func (s *Services) Ready() error {
	if id, _ := s.leader(); id == "" {
		return errors.New("no leader is known")
	}
	return s.caughtUp()
}

func (s *Services) caughtUp() error {
	commit := s.cfg.Raft.CommitIndex()
	if commit == 0 {
		return errors.New("no commit index received from the leader yet")
	}
	applied, _ := s.cfg.State.Applied()
	if applied+readyLag >= commit {
		return s.current()
	}
	// Raft's own entries do not count as applied.
	last := commit
	for i := 0; i < maxOwnEntries && last > applied; i++ {
		var entry raft.Log
		if s.cfg.Log.GetLog(last, &entry) != nil || entry.Type == raft.LogCommand {
			break
		}
		last--
	}
	if applied+readyLag >= last {
		return s.current()
	}
	return fmt.Errorf("%d log entries behind", last-applied)
}

// current finds a node that has applied all that it has, and does not have all.
func (s *Services) current() error {
	if s.cfg.Current == nil || s.cfg.Current() {
		return nil
	}
	return errors.New("not caught up with the leader")
}
