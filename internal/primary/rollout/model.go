// SPDX-License-Identifier: Apache-2.0

package rollout

import pb "github.com/hastate/hastate/proto/hastate/v1"

// Active reports whether a rollout is under way, paused ones included. r may be nil.
func Active(r *pb.Rollout) bool {
	return r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING ||
		r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK
}

// Goal is the model to which the phase of a rollout brings the instances.
func Goal(r *pb.Rollout) *pb.ModelRef {
	if r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_RUNNING || r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_DONE {
		return r.GetTarget()
	}
	return r.GetPrevious()
}

// Moving are the models of which each will do for a primary while a rollout is under way;
// none if there is none. r may be nil.
func Moving(r *pb.Rollout) []*pb.ModelRef {
	if !Active(r) {
		return nil
	}
	return []*pb.ModelRef{r.GetTarget(), r.GetPrevious()}
}

// Fit are the models of which each will do for a primary of a group: besides those of Moving the
// two of a way back that was given up, as long as the group wants to have the previous one. Nobody
// may have got that. g and r may be nil.
func Fit(g *pb.Group, r *pb.Rollout) []*pb.ModelRef {
	if r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_FAILED &&
		g.GetDesiredModel().GetDigest() == r.GetPrevious().GetDigest() {
		return []*pb.ModelRef{r.GetPrevious(), r.GetTarget()}
	}
	return Moving(r)
}

// Wanted is the model that the instance of a node should have now, nil if any will do. has
// is the digest of what it has. g and r may be nil.
func Wanted(g *pb.Group, r *pb.Rollout, node, has string) *pb.ModelRef {
	if !Active(r) {
		return g.GetDesiredModel()
	}
	if i := Instance(r, node); i != nil {
		return i.GetDesired()
	}
	if has == r.GetTarget().GetDigest() {
		return r.GetTarget() // its turn to change has not come
	}
	return r.GetPrevious()
}

// Enough reports whether an instance that could not be brought to the model that its group wants
// keeps what it has: it is the target of a way back that was given up, which will do (see Fit), and
// each try takes a standby from the group. r may be nil.
func Enough(r *pb.Rollout, has, wants string) bool {
	return r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_FAILED &&
		has == r.GetTarget().GetDigest() &&
		wants == r.GetPrevious().GetDigest()
}

// Instance is what a rollout has decided about a node's instance, nil if nothing yet.
func Instance(r *pb.Rollout, node string) *pb.RolloutInstance {
	for _, i := range r.GetInstances() {
		if i.GetNodeId() == node {
			return i
		}
	}
	return nil
}
