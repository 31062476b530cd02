// SPDX-License-Identifier: Apache-2.0

package node

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/holder"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// members implements routing.Live.Members. At equal priority the primary comes first.
func (s groupsSeen) members(group string) []string {
	g, _ := s.n.machine.Group(group)
	r, _ := s.n.machine.Rollout(group)
	instances := s.comparable(g)
	offSite := s.n.members.OffSite()
	primary := election.LastHolder(g)
	if primary == "" {
		return nil // the group's model version is not known yet
	}
	far := offSite.In(g, instances)
	nodes := slices.DeleteFunc(eligibility.Pool(g, r, instances, offSite), func(id string) bool {
		return id == primary || far.Has(id)
	})
	slices.Sort(nodes)
	if !rollout.Active(r) {
		weights := s.n.weights.Group(group)
		model := weights.Version(s.poolModel(group, append([]string{primary}, nodes...)))
		nodes = slices.DeleteFunc(nodes, func(id string) bool { return weights.Version(s.model(group, id)) != model })
	}
	in, _ := s.n.machine.Instance(group, primary)
	if in.GetModel() != nil || in.GetState() == pb.InstanceState_INSTANCE_STATE_READY {
		nodes = slices.Insert(nodes, 0, primary)
	}
	priority := func(id string) int32 {
		in, _ := s.n.machine.Instance(group, id)
		return in.GetTags().GetPriority()
	}
	slices.SortStableFunc(nodes, func(a, b string) int { return cmp.Compare(priority(b), priority(a)) })
	return nodes
}

// expects implements routing.Live.Expects.
func (s groupsSeen) expects(group, node string) bool {
	in, _ := s.n.machine.Instance(group, node)
	return s.n.answers(node) && (condition.Serves(in.GetState(), condition.Of(in)) || condition.Restarts(in))
}

// poolModel returns the model of the first node, which is the last primary. If its server has
// failed, it returns that of the first node whose model has the same name, or else of the second
// node.
func (s groupsSeen) poolModel(group string, nodes []string) string {
	in, _ := s.n.machine.Instance(group, nodes[0])
	model := s.model(group, nodes[0])
	if model != modelID(nil) || len(nodes) == 1 || in.GetState() == pb.InstanceState_INSTANCE_STATE_READY {
		return model
	}
	same := slices.IndexFunc(nodes[1:], func(id string) bool {
		in, _ := s.n.machine.Instance(group, id)
		return in.GetModel().GetName() == s.n.lastModels.of(group)
	})
	return s.model(group, nodes[1+max(0, same)])
}

// instanceStatus implements serverside.Instance.Status.
func (n *Node) instanceStatus(group string) serverside.InstanceStatus {
	s := n.holders[group].Status().Status
	r, _ := n.machine.Rollout(group)
	incoming := rollout.Active(r) && s.Model.GetDigest() == rollout.Goal(r).GetDigest()
	return serverside.InstanceStatus{
		Incoming: incoming, Reverting: !incoming && r.GetPhase() == pb.RolloutPhase_ROLLOUT_PHASE_ROLLING_BACK,
		Model: modelID(s.Model), Running: int(s.InFlight), Queued: int(s.Queued), Isolated: n.drills.isolation.Active(),
		Steps: s.Steps, Coarse: s.Coarse, Suspicion: s.Suspicion,
		Failed: s.State == pb.InstanceState_INSTANCE_STATE_DOWN || s.State == pb.InstanceState_INSTANCE_STATE_FAILED,
	}
}

// loadedModels returns serverside.Instance.LoadedModels.
func (n *Node) loadedModels(in InstanceConfig) func() ([]string, map[string]string) {
	if !kinds.Of(in.Attach.Kind).Swaps(in.Attach.Model) {
		return nil
	}
	return func() (names []string, variants map[string]string) {
		status := n.holders[in.Group].Status().Status
		for _, model := range status.Models {
			names = append(names, model.GetName()+":"+model.GetVersion())
		}
		return names, status.Variants
	}
}

// work implements adapter.Config.Work.
func (n *Node) work(group string) evidence.Work {
	work := n.gate.Work(group)
	n.addInherited(group, &work)
	work.Replaceable = evidence.ConditionFunc(func() bool {
		inContact := func(node string) bool { return n.members.Answers(raft.ServerID(node)) }
		return condition.OtherServes(n.machine.Instances(group), n.cfg.NodeID, inContact)
	})
	return work
}

var _ holder.BalancedRequests = requests{}

// Cordon implements holder.BalancedRequests.
func (r requests) Cordon(ctx context.Context) (restore func()) {
	if r.gate == nil {
		return func() {}
	}
	return r.gate.Cordon(ctx, r.group)
}

// Withdraw implements holder.BalancedRequests.
func (r requests) Withdraw(ctx context.Context, timeout time.Duration) (restore func()) {
	if r.gate == nil {
		return func() {}
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.gate.Withdraw(ctx, r.group)
}
