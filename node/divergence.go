// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/cluster/divergence"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// stateChecks keep this node from serving a state that has diverged from the cluster's.
type stateChecks struct {
	mark   *divergence.Mark
	guard  *divergence.Guard
	member *divergence.Member
}

// finishRepair gives up the data if a repair has asked for that.
func (n *Node) finishRepair() error { return divergence.FinishReset(n.cfg.DataDir, n.log) }

// openGuard runs before Raft starts. A diverged node is out of service like one with failed
// storage, but never exits, so that it can be repaired.
func (n *Node) openGuard() (err error) {
	stop := func(cause error) { n.storageErr.CompareAndSwap(nil, &cause) }
	n.checks.mark, err = divergence.OpenMark(n.dir, n.cfg.NodeID, n.log, stop)
	n.checks.guard = &divergence.Guard{
		Dir:        n.dir,
		Mark:       n.checks.mark,
		Recovering: n.generation.Pending,
		Logger:     n.log,
		Disputed:   make(chan struct{}, 1),
	}
	return err
}

// openComparisons adds the comparisons of the states, and the service behind "hactl member repair".
func (n *Node) openComparisons(erased func(index uint64) bool) {
	n.checks.member = divergence.NewMember(divergence.Config{
		NodeID:  n.cfg.NodeID,
		Dir:     n.dir,
		Mark:    n.checks.mark,
		Raft:    n.raft,
		Conn:    n.transport.Conn,
		Current: n.shownNew,
		Reload:  n.RequestReload,
		Erased:  erased,
		Logger:  n.log,
	})
	peerpb.RegisterDivergenceServiceServer(n.grpcServer, n.checks.member)
	repairer := divergence.Repairer{NodeID: n.cfg.NodeID, Conn: n.transport.Conn, Readmit: n.members.Readmit}
	pb.RegisterRepairServiceServer(n.grpcServer, n.services.RepairServer(repairer.RepairMember))
	n.tasks.Add(tasks.NodeOptional, "check disputed leaders", n.checks.guard.Run)
	n.tasks.Add(tasks.NodeOptional, "request comparisons of the state", n.checks.member.Run)
	n.tasks.Add(tasks.LeaderOptional, "compare the states", n.checks.member.Lead)
}

// Diverged returns an error if this node's state has diverged from the cluster's.
func (n *Node) Diverged() error { return n.checks.mark.Err() }

// checkServesStore sends the clients of a diverged node to another one.
func (n *Node) checkServesStore() error {
	if err := n.Diverged(); err != nil {
		return hastate.ToStatus(fmt.Errorf("node %s does not serve the store: %s: %w",
			n.cfg.NodeID, err.Error(), &hastate.NotLeaderError{}))
	}
	return n.checkServesAPI()
}

// stateProblems names the trouble with the state, or else with the storage under it.
func (n *Node) stateProblems() []problem.Problem {
	if n.Diverged() != nil {
		return n.checks.mark.Problems()
	}
	return slices.Concat(n.checks.guard.Problems(), n.checks.member.Problems(), n.storageProblems())
}

func (n *Node) divergedMetric() prometheus.Collector {
	opts := prometheus.GaugeOpts{
		Name: "hastate_state_diverged",
		Help: "1 if this node's state has diverged from the cluster's, so that it needs 'hactl member repair'.",
	}
	return prometheus.NewGaugeFunc(opts, func() float64 {
		if n.Diverged() != nil {
			return 1
		}
		return 0
	})
}
