// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// FaultName returns the name that operators use for a fault, such as "kill-server".
func FaultName(f pb.DrillFault) string {
	return strings.ReplaceAll(strings.ToLower(strings.TrimPrefix(f.String(), "DRILL_FAULT_")), "_", "-")
}

// DrillConflict says why d keeps another drill from starting, or returns "". A drill whose node
// has left the cluster blocks nothing, because only that node would end it.
func DrillConflict(d *pb.Drill, isMember func(node string) bool) string {
	if d == nil || d.GetDone() || !isMember(d.GetNodeId()) {
		return ""
	}
	return fmt.Sprintf("another drill (%s in group %s) is running on node %s: "+
		"wait for it, or restart or remove that node if it is down",
		FaultName(d.GetFault()), d.GetGroup(), d.GetNodeId())
}

// setDrill starts a drill, or ends the running one if c is done.
func (s *State) setDrill(e Env, c *pb.Drill) *pb.Result {
	bad := firstBad(checkGroup(c.GetGroup()), checkNode(c.GetNodeId()),
		checkText("failure", c.GetFailure(), hastate.MaxTextBytes))
	if bad != nil {
		return bad
	}
	current := s.Settings.GetDrill()
	next := clone(c)
	if c.GetDone() {
		if current == nil || current.GetDone() || current.GetId() != c.GetId() {
			return precondition("the drill is not running")
		}
	} else {
		if why := DrillConflict(current, func(node string) bool { return s.member(node) != nil }); why != "" {
			return precondition(why)
		}
		if g := s.group(c.GetGroup()); !holds(g, c.GetNodeId(), c.GetEpoch()) || g.GetPaused() || g.GetHeld() {
			return precondition("the primary has changed, or automatic failover was stopped")
		}
		next.Id = e.Index
	}
	return s.updateSettings(func(settings *pb.ClusterSettings) { settings.Drill = next })
}

// inDrill reports whether a running drill is aimed at the current epoch of g.
func (s *State) inDrill(g *pb.Group) bool {
	d := s.Settings.GetDrill()
	return d != nil && !d.GetDone() && d.GetGroup() == g.GetName() && d.GetEpoch() == g.GetEpoch()
}

// markDrill marks t, which ends the current epoch of g, if a drill caused it.
func (s *State) markDrill(g *pb.Group, t *pb.Transition) {
	if s.inDrill(g) {
		t.Reason = cause.DrillPrefix + FaultName(s.Settings.GetDrill().GetFault()) + "; " + t.GetReason()
	}
}
