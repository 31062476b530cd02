// SPDX-License-Identifier: Apache-2.0

package eligibility

import (
	"cmp"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/rollout"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Substitutes returns the nodes whose instances may serve requests in place of a group's primary,
// best first. They are ready, could take over, and have the model of the current or last primary.
// r is the group's newest rollout, or nil.
func Substitutes(g *pb.Group, r *pb.Rollout, instances []*pb.Instance, offSite OffSite) []string {
	primary := cmp.Or(g.GetHolder(), g.GetLastHolder())
	digest := ""
	for _, in := range instances {
		if in.GetNodeId() == primary {
			digest = in.GetModel().GetDigest()
		}
	}
	return readyStandbys(g, r, instances, offSite, func(has string) bool { return digest == "" || has == digest })
}

// Pool returns the nodes whose instances may serve balanced requests besides the primary. They are
// the Substitutes, or during a rollout those with either of its versions.
func Pool(g *pb.Group, r *pb.Rollout, instances []*pb.Instance, offSite OffSite) []string {
	if !rollout.Active(r) {
		return Substitutes(g, r, instances, offSite)
	}
	return readyStandbys(g, r, instances, offSite, func(has string) bool {
		return has == r.GetTarget().GetDigest() || has == r.GetPrevious().GetDigest()
	})
}

func readyStandbys(
	g *pb.Group,
	r *pb.Rollout,
	instances []*pb.Instance,
	offSite OffSite,
	fits func(digest string) bool,
) []string {
	var candidates []election.Candidate
	for _, in := range instances {
		serving := in.GetNodeId() == g.GetHolder() && g.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING
		if !serving && in.GetState() == pb.InstanceState_INSTANCE_STATE_READY && fits(in.GetModel().GetDigest()) {
			candidates = append(candidates, FromRecord(in, 0))
		}
	}
	ranked, _ := election.Rank(offSite.In(g, instances).Mark(candidates), Preference(g, r, 0))
	nodes := make([]string, len(ranked))
	for i, c := range ranked {
		nodes[i] = c.NodeID
	}
	return nodes
}
