// SPDX-License-Identifier: Apache-2.0

package availability

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/state"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const defaultPeriodMillis = 30 * state.DayMillis

// Server is the AvailabilityService.
type Server struct {
	pb.UnimplementedAvailabilityServiceServer
	State *fsm.Machine
	// Read returns when State has every acknowledged write.
	Read func(context.Context) error
	// Now reads the wall clock.
	Now func() time.Time
	// Responds reports whether a node is known to be running.
	Responds func(node string) bool
	// Balanced reports whether this node's gate balances a group. It may be nil.
	Balanced func(group string) bool
}

// GetAvailability reports on one group.
func (s Server) GetAvailability(
	ctx context.Context,
	req *pb.GetAvailabilityRequest,
) (*pb.GetAvailabilityResponse, error) {
	now := s.Now().UnixMilli()
	until := min(cmp.Or(req.GetUntilUnixMs(), now), now)
	since := max(cmp.Or(req.GetSinceUnixMs(), until-defaultPeriodMillis), until-state.AvailabilityMillis, 0)
	objective := req.GetObjectivePercent()
	name := cmp.Or(req.GetGroup(), hastate.DefaultGroup)
	switch valid := objective >= 0 && objective < 100; { // false for NaN
	case !valid:
		return nil, fmt.Errorf("%w: the objective %v is not a percentage above 0 and below 100",
			hastate.ErrInvalid, objective)
	case since >= until:
		return nil, fmt.Errorf("%w: the period must start in the past and before its end", hastate.ErrInvalid)
	case len(name) > hastate.MaxNameBytes:
		return nil, fmt.Errorf("%w: the group name is longer than %d bytes", hastate.ErrInvalid, hastate.MaxNameBytes)
	}
	current := req.GetLevel() != pb.ReadLevel_READ_LEVEL_LOCAL
	if current {
		if err := s.Read(ctx); err != nil {
			return nil, err
		}
	}
	if err := feature.Require(s.State.FeatureLevel(), feature.Level2, "the availability record"); err != nil {
		return nil, err
	}
	g, found := s.State.Group(name)
	if !found {
		return nil, fmt.Errorf("%w: group %q does not exist", hastate.ErrNotFound, name)
	}
	var requests *pb.RequestPeriod
	if s.State.FeatureLevel() >= feature.Level3 {
		requests = sumRequests(s.State.Requests(name), since, until, now)
		s.addLostGates(requests, name, now)
	}
	spans, cursor := s.State.Availability(name)
	end := cursor.GetSeenUnixMs()
	// A cursor of an earlier epoch is from a backup, and a local read may be stale.
	down := cursor.GetCause() != 0 && current && cursor.GetEpoch() >= g.GetEpoch()
	switch {
	case down:
		end = max(end, now)
	case cursor.GetCause() == 0 && end > since && until-end <= 2*int64(g.GetTtlMs()):
		until = min(until, end) // the next renewal is still to come, so this is no gap in the record
	}
	var ongoing *pb.AvailabilitySpan
	if open := state.OpenSpan(cursor, end); open != nil {
		spans = append(spans, open)
		if down {
			ongoing = open
		}
	}
	resp := report(spans, ongoing, since, until)
	resp.Group = name
	resp.Requests = requests
	if objective > 0 {
		resp.Budget = budget(resp.GetTotals(), objective)
	}

	covered, _, err := readCoverage(s.State, name)
	if err != nil {
		return nil, err
	}
	if len(covered.Parts) > 0 || s.Balanced != nil && s.Balanced(name) {
		resp.Pool = poolReport(covered, spans, ongoing, since, until)
		if objective > 0 {
			resp.Pool.Budget = budget(resp.GetPool().GetTotals(), objective)
		}
	}
	return resp, nil
}
