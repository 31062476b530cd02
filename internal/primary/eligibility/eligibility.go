// SPDX-License-Identifier: Apache-2.0

// Package eligibility builds the arguments of election.Rank from cluster state. Elections,
// switchovers, status and the /standby probe share it, so they agree on which instances can take
// over. It does no I/O.
package eligibility

import (
	"time"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Preference returns what a group requires of its next primary. r is the group's newest rollout,
// or nil. newest is the highest applied log index known.
func Preference(g *pb.Group, r *pb.Rollout, newest uint64) election.Preference {
	desired := g.GetDesiredModel()
	if r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK {
		desired = rollout.Goal(r) // until the switchover, the group may still want the model that failed
	}
	var others []string
	for _, m := range rollout.Fit(g, r) {
		others = append(others, m.GetDigest())
	}
	return election.Preference{
		DesiredDigest: desired.GetDigest(),
		OtherDigests:  others,
		NewestIndex:   newest,
		MaxLag:        g.GetPolicy().GetMaxLag(),
		Failed:        election.Failed(g),
		Zone:          g.GetPolicy().GetPreferredZone(),
		AllowOffSite:  g.GetPolicy().GetOffSiteFailover(),
	}
}

// Candidate converts a node's response to a canvass.
func Candidate(node string, r *peerpb.CanvassResponse) election.Candidate {
	return election.Candidate{
		NodeID:          node,
		State:           r.GetState(),
		ModelDigest:     r.GetModelDigest(),
		AppliedIndex:    r.GetAppliedIndex(),
		Load:            r.GetLoad(),
		Tags:            r.GetTags(),
		Unwilling:       r.GetUnwilling(),
		UnwillingReason: r.GetUnwillingReason(),
		Reason:          r.GetReason(),
		StandbyMode:     r.GetStandbyMode(),
		Waking:          r.GetWaking(),
		Impaired:        r.GetImpaired(),
		FailedBefore:    r.GetFailedBefore(),
		HasServed:       r.GetHasServed(),
		WarmedAgo:       time.Duration(r.GetWarmedMs()) * time.Millisecond, //nolint:gosec // a duration
	}
}

// FromRecord converts the replicated record of an instance whose node was not asked. The record
// shows neither lag nor a back-off, so the node is assumed to have applied the log up to applied.
func FromRecord(in *pb.Instance, applied uint64) election.Candidate {
	return election.Candidate{
		NodeID:          in.GetNodeId(),
		State:           in.GetState(),
		ModelDigest:     in.GetModel().GetDigest(),
		AppliedIndex:    applied,
		Tags:            in.GetTags(),
		Unwilling:       condition.Of(in) == condition.Unfenced,
		UnwillingReason: in.GetReason(),
		Reason:          in.GetReason(),
	}
}

// NewestIndex returns the highest index that a member is known to have applied, at least own.
func NewestIndex(members []*pb.Member, own uint64) uint64 {
	for _, m := range members {
		own = max(own, m.GetAppliedIndex())
	}
	return own
}
