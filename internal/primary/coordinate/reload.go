// SPDX-License-Identifier: Apache-2.0

package coordinate

import (
	"slices"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/state/cause"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// reloadTimeout is how long a group waits for the next process of a node that reloads. Gates hold
// its requests for longer.
const reloadTimeout = holdTimeout

// afterReload restricts an automatic choice to the last holder, if that has released g for a reload.
// Its model server keeps running, with its jobs and sessions. wait is set until the node's next
// process is ready.
func (c *Coordinator) afterReload(g *pb.Group, candidates []election.Candidate, ch choice) (_ choice, wait bool) {
	reloads := g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT && g.GetReleaseReason() == cause.ReloadingText
	if !ch.automatic || !reloads || c.cfg.Clock.Now().Sub(c.renewedAt(g)) > reloadTimeout {
		return ch, false
	}

	last := election.LastHolder(g)
	i := slices.IndexFunc(candidates, func(cand election.Candidate) bool { return cand.NodeID == last })
	switch {
	case i >= 0 && candidates[i].State == pb.InstanceState_INSTANCE_STATE_FAILED:
		return ch, false
	case i < 0 || candidates[i].Unwilling || candidates[i].State != pb.InstanceState_INSTANCE_STATE_READY:
		return ch, true
	}
	ch.only = last
	ch.last = ""
	return ch, false
}
