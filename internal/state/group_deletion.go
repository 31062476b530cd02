// SPDX-License-Identifier: Apache-2.0

package state

import (
	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// deleteGroup forgets a group and all that is kept of it. That nobody acts under its
// last epoch any more is what the proposer has seen: as in a Grant, a renewal or a grant
// that came in between wins. The group may come back, and its epochs go on growing
// then, since they are log indexes.
func (s *State) deleteGroup(e Env, c *pb.DeleteGroup) *pb.Result {
	g, bad := s.checkedGroup(c.GetGroup())
	switch {
	case bad != nil:
		return bad
	case g.GetEpoch() != c.GetIfEpoch():
		return groupConflict(g, "the group has another epoch")
	case g.GetLastRenew() != c.GetIfLastRenew():
		return groupConflict(g, "the lease was renewed")
	case e.Index <= g.GetEpoch():
		// Made anew and granted in the same entry it would have one epoch with two holders.
		return groupConflict(g, "the group was granted in this entry")
	case s.Counts.instances[g.GetName()] > 0:
		return precondition("group " + g.GetName() + " has instances")
	case s.Counts.Sessions[g.GetName()] > 0:
		return precondition("group " + g.GetName() + " has sessions")
	case moves(s.rollout(g.GetName())):
		return precondition("a rollout of group " + g.GetName() + " is under way")
	}
	s.del(TableGroups, g.GetName())
	s.del(TableRollouts, g.GetName())
	s.deleteAvailability(g.GetName())
	// The history has only the newest transitions.
	newest := g.GetTransitions()
	for age := range min(newest, hastate.MaxHistory) {
		s.del(TableHistory, NumberKey(g.GetName(), newest-age))
	}
	last := clone(g)
	if g.GetHolder() != "" {
		last.LastHolder = g.GetHolder()
		last.Holder = ""
		last.Phase = vacant
	}
	last.Revoked = false
	last.Nomination = 0
	last.Revision = s.next()
	s.change(e, Event{Group: last, Removed: true})
	return ok()
}
