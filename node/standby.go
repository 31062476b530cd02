// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/eligibility"
	"github.com/hastate/hastate/internal/holder"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// ineligible is why the local instance of a group could not take over now, or empty if it could.
func (n *Node) ineligible(ctx context.Context, group string, h *holder.Holder) string {
	newest := eligibility.NewestIndex(n.members.Members(), 0)
	local, err := peerHolder{n: n, h: h}.Canvass(ctx, &pb.CanvassRequest{Group: group})
	if err != nil {
		return err.Error()
	}
	g, _ := n.machine.Group(group)
	r, _ := n.machine.Rollout(group)
	_, refusals := election.Rank([]election.Candidate{eligibility.Candidate(n.cfg.NodeID, local)}, eligibility.Preference(g, r, newest))
	if len(refusals) > 0 {
		return refusals[0].Reason
	}
	// A node with stale state may not know what the group requires.
	if ready, why := n.Ready(); !ready {
		return why
	}
	return ""
}
