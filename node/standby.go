// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"maps"
	"slices"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/api"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/status/problem"
)

// ineligible is why the local instance of a group could not take over now, or empty if it could.
func (n *Node) ineligible(ctx context.Context, group string, h *holder.Holder) string {
	ctx, cancel := context.WithTimeout(ctx, api.RouteCheckTimeout)
	defer cancel()
	n.routes.CheckInstance(ctx, group)
	newest := eligibility.NewestIndex(n.members.Members(), 0)
	local, err := peerHolder{n: n, h: h}.Canvass(ctx, &peerpb.CanvassRequest{Group: group})
	if err != nil {
		return err.Error()
	}
	g, _ := n.machine.Group(group)
	r, _ := n.machine.Rollout(group)
	own := n.members.OffSite().In(g, n.machine.Instances(group)).Mark([]election.Candidate{
		eligibility.Candidate(n.cfg.NodeID, local),
	})
	_, refusals := election.Rank(own, eligibility.Preference(g, r, newest))
	if len(refusals) > 0 {
		return refusals[0].Reason
	}
	return n.unusableStandby(group)
}

// unusableStandby says that this node's state is stale, or is empty. Status and /standby report
// that at once. Elections wait until it has lasted: see impairment.Monitor.Stale.
func (n *Node) unusableStandby(string) string {
	if ready, why := n.Ready(); !ready {
		return why
	}
	return ""
}

// promotionProblems names the local instances whose last promotion failed. They remain candidates.
func (n *Node) promotionProblems() (problems []problem.Problem) {
	for _, group := range slices.Sorted(maps.Keys(n.holders)) {
		if cause := n.holders[group].Status().PromoteError; cause != "" {
			problems = append(problems, problem.New(problem.PromotionFailed, problem.Server(group, n.cfg.NodeID),
				"its last promotion in group %s failed (%s)", group, cause).
				Fix("fix the promote hook or the model server, "+
					"then run 'hactl switchover %s --to %s' or restart the model server", group, n.cfg.NodeID))
		}
	}
	return problems
}
