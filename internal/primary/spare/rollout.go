// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"slices"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Enlisted reports whether an active rollout has told a node to load the version that it moves to.
// A spare serves for as long as that holds. current may be nil.
func Enlisted(current *pb.Rollout, node string) bool {
	desired := rollout.Instance(current, node).GetDesired()
	return rollout.Active(current) && desired.GetDigest() == rollout.Goal(current).GetDigest()
}

// ForRollout returns the resting spare that a rollout should treat as a standby. There is one only
// if the primary has yet to change its version, and the group has no other server. The rollout
// tells it to load the version like any standby, and it then starts with that version.
//
// records are the group's instances, without the resting spares whose nodes do not respond.
func ForRollout(group *pb.Group, current *pb.Rollout, records []*pb.Instance) (election.Candidate, bool) {
	for _, record := range records {
		isPrimary := record.GetNodeId() == group.GetHolder()
		isOutdated := record.GetModel().GetDigest() != rollout.Goal(current).GetDigest()
		needsStandby := isPrimary && isOutdated
		if !Rests(record) && !needsStandby {
			return election.Candidate{}, false
		}
	}
	resting := slices.DeleteFunc(InOrderOfUse(records), func(record *pb.Instance) bool { return !Rests(record) })
	if len(resting) == 0 {
		return election.Candidate{}, false
	}

	chosen := resting[0]
	for _, record := range resting {
		if Enlisted(current, record.GetNodeId()) {
			chosen = record
		}
	}
	candidate := election.Candidate{
		NodeID:          chosen.GetNodeId(),
		State:           chosen.GetState(),
		Reason:          chosen.GetReason(),
		Tags:            chosen.GetTags(),
		Unwilling:       true,
		UnwillingReason: chosen.GetReason(),
	}
	if StateOf(chosen) == Failed {
		candidate.State = pb.InstanceState_INSTANCE_STATE_FAILED
	}
	return candidate, true
}
