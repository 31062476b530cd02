// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// voteSteps returns the steps that give the fleet's nodes the votes that the file implies.
// Promotions come first, so that the cluster never has fewer voters than it needs.
func (r *Run) voteSteps() []Step {
	var promotions, demotions []Step
	for _, h := range r.hosts {
		for _, id := range r.Plan.Nodes(h.Host) {
			member := findMember(r.status, id)
			// A new node joins with its vote.
			isReplica := member != nil && !isVoter(member) || slices.Contains(r.Plan.AllSteps().Promote, h.Host)
			switch {
			case h.unreachable() || isVoter(member) == r.Plan.IsVoter(id):
			case r.Plan.IsVoter(id) && isReplica && h.hasClusterData():
				promotions = append(promotions, Step{
					Action:  actionPromote,
					Target:  h.Address,
					Summary: "give it a vote",
					do:      func(ctx context.Context) error { return r.promote(ctx, id) },
				})
			case isVoter(member) && r.Unreachable() == nil: // otherwise it may stand in for a lost voter
				demotions = append(demotions, Step{
					Action:  actionDemote,
					Target:  h.Address,
					Summary: "take the vote from " + id,
					do:      func(ctx context.Context) error { return r.demote(ctx, id) },
				})
			}
		}
	}
	return append(promotions, demotions...)
}

// promote makes a node a voter, and retries until the cluster accepts that.
func (r *Run) promote(ctx context.Context, id string) error {
	return r.awaitStatus(ctx, settleTimeout, func(status *pb.StatusResponse) error {
		if isVoter(findMember(status, id)) {
			return nil
		}
		request := &pb.PromoteMemberRequest{NodeId: id}
		_, err := call(ctx, r.cluster, pb.NewClusterServiceClient, pb.ClusterServiceClient.PromoteMember, request)
		return err
	})
}

// demote makes a node a replica, as soon as the quorum can do without it.
func (r *Run) demote(ctx context.Context, id string) error {
	return r.awaitStatus(ctx, settleTimeout, func(status *pb.StatusResponse) error {
		if !isVoter(findMember(status, id)) {
			return nil
		}
		if err := checkQuorumWithout(status, id); err != nil {
			return err
		}
		request := &pb.DemoteMemberRequest{NodeId: id}
		_, err := call(ctx, r.cluster, pb.NewClusterServiceClient, pb.ClusterServiceClient.DemoteMember, request)
		return err
	})
}
