// SPDX-License-Identifier: Apache-2.0

package state

import (
	"math"

	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RecoveredReason is the release reason of a group that a recovery has vacated.
const RecoveredReason = cause.RecoveredText

// recover leaps the revision and vacates the groups under a new epoch. Its proposer waits out the
// leases and advances the log index to that epoch before any leader can grant.
func (s *State) recover(e Env, c *pb.Recover) *pb.Result {
	if c.GetRevisionLeap() == 0 || c.GetRevisionLeap() > math.MaxInt64-min(s.Revision, math.MaxInt64) {
		return invalid("revision leap %d is out of range", c.GetRevisionLeap())
	}
	s.Revision += c.GetRevisionLeap()
	for _, name := range c.GetGroups() {
		g := s.group(name)
		if g == nil {
			continue
		}
		s.storeTransition(s.endPending(e, g, outcomeFailed, RecoveredReason))
		n := clone(g)
		n.Nomination = 0
		n.Revoked = false
		n.LastHolder = lastHolder(g)
		n.Holder = ""
		n.Phase = vacant
		n.ReleaseReason = RecoveredReason
		n.ReleasedUnixMs = e.Wall
		n.ReleaseDetectMs = 0
		n.Epoch = max(g.GetEpoch(), c.GetEpoch())
		n.Revision = s.Revision
		s.trackLoss(e, g, loss{cause: causeNoQuorum, expired: true, epoch: n.GetEpoch()})
		s.put(TableGroups, name, n)
	}
	s.Leaped = true
	return ok()
}
