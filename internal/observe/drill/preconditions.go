// SPDX-License-Identifier: Apache-2.0

package drill

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/primary/eligibility"
	"github.com/hastate/hastate/internal/primary/rollout"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// plan is a drill that has passed its preconditions, and the redundancy that it must restore.
type plan struct {
	drill *pb.Drill
	// standbys are eligible and have responded.
	standbys []string
	// voters is the number of reachable voters.
	voters uint32
}

// prepare checks the preconditions of a drill of g, whose primary is on this node.
func (s *Server) prepare(ctx context.Context, g *pb.Group, fault pb.DrillFault) (*plan, error) {
	st, err := s.Status(ctx, &pb.StatusRequest{AskOthers: true})
	if err != nil {
		return nil, err
	}
	r, _ := s.State.Rollout(g.GetName())
	if why := refusal(st, g, r, fault, s.Restarters[g.GetName()] != nil); why != "" {
		return nil, refused(why)
	}
	p := &plan{
		drill:  &pb.Drill{Group: g.GetName(), Fault: fault, NodeId: s.NodeID, Epoch: g.GetEpoch()},
		voters: st.GetQuorum().GetReachable(),
	}
	spares := 0
	// Status lists a node that has only just failed as eligible.
	for _, node := range standbysOf(st, g.GetName()).GetEligibleNodes() {
		if in, _ := s.State.Instance(g.GetName(), node); spare.Rests(in) {
			spares++
		} else if s.groupAt(ctx, node, g.GetName()) != nil {
			p.standbys = append(p.standbys, node)
		}
	}
	if len(p.standbys) == 0 && spares > 0 {
		return nil, refused(
			"only spares could take over, so requests would wait while the model loads: use the fault start-spares",
		)
	}
	if len(p.standbys) == 0 {
		return nil, refused("no standby is eligible to take over: their nodes do not respond")
	}
	return p, nil
}

// refusal says why the group or the cluster cannot take the fault, or returns "".
func refusal(st *pb.StatusResponse, g *pb.Group, r *pb.Rollout, fault pb.DrillFault, restartable bool) string {
	node := g.GetHolder()
	standbys := standbysOf(st, g.GetName())
	quorum := st.GetQuorum()
	switch {
	case g.GetPaused() || g.GetHeld():
		return "automatic failover is paused or held: run 'hactl group resume' first"
	case rollout.Active(r):
		return "a rollout is in progress"
	case slices.ContainsFunc(st.GetDrains(), func(d *pb.Drain) bool { return d.GetGroup() == g.GetName() }):
		return "a switchover is in progress"
	case standbys.GetEligible() == 0:
		why := []string{"no standby is eligible to take over"}
		for _, no := range standbys.GetIneligible() {
			why = append(why, no.GetNodeId()+": "+no.GetReason())
		}
		return strings.Join(why, "; ")
	case fault == pb.DrillFault_DRILL_FAULT_KILL_SERVER && !restartable:
		return fmt.Sprintf("node %s did not start its model server, so it can neither kill nor restart it: "+
			"start the server with 'hanode run ... -- COMMAND', or use the fault isolate-node", node)
	case fault == pb.DrillFault_DRILL_FAULT_ISOLATE_NODE && quorum.GetReachable() <= quorum.GetVoters()/2+1:
		return fmt.Sprintf("the quorum cannot lose a node: %d of %d voters are reachable",
			quorum.GetReachable(), quorum.GetVoters())
	}
	for _, other := range st.GetGroups() {
		if fault == pb.DrillFault_DRILL_FAULT_ISOLATE_NODE &&
			other.GetName() != g.GetName() &&
			other.GetHolder() == node {
			return fmt.Sprintf("node %s is also the primary of group %s: move that group first with 'hactl switchover'",
				node, other.GetName())
		}
	}
	for _, in := range st.GetInstances() {
		if in.GetGroup() != g.GetName() || in.GetNodeId() != node {
			continue
		}
		_, no := election.Rank([]election.Candidate{eligibility.FromRecord(in, 0)}, eligibility.Preference(g, r, 0))
		if len(no) > 0 {
			return fmt.Sprintf("the primary %s would not be an eligible standby afterward: %s", node, no[0].Reason)
		}
	}
	return ""
}

func standbysOf(st *pb.StatusResponse, group string) *pb.Standbys {
	for _, standbys := range st.GetStandbys() {
		if standbys.GetGroup() == group {
			return standbys
		}
	}
	return nil
}

func (s *Server) isMember(node string) bool {
	configuration, _ := s.State.Configuration()
	return slices.ContainsFunc(configuration.Servers, func(server raft.Server) bool {
		return string(server.ID) == node
	})
}
