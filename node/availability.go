// SPDX-License-Identifier: Apache-2.0

package node

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/observe/availability"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openAvailability adds the service and the task behind "hactl availability".
func (n *Node) openAvailability() {
	responds := func(id string) bool { return id == n.cfg.NodeID || n.members.Answers(raft.ServerID(id)) }
	pb.RegisterAvailabilityServiceServer(n.grpcServer, availability.Server{
		State:    n.machine,
		Read:     n.reads.Read,
		Now:      time.Now,
		Responds: responds,
		Balanced: func(group string) bool { return n.groupLoad(group).GetBalanced() },
	})
	n.tasks.Add(tasks.LeaderOptional, "record expired leases",
		availability.ExpiryReporter{State: n.machine, Expired: n.services.RunOut, Propose: n.proposer.Propose}.Run)
	if n.gate != nil {
		requests := &availability.RequestReporter{
			NodeID:   n.cfg.NodeID,
			State:    n.machine,
			Take:     n.traffic.Take,
			InFlight: n.requestsAtRisk,
			Propose:  n.proposer.Propose,
			Wake:     make(chan chan struct{}),
		}
		n.tasks.Add(tasks.NodeOptional, "record request counts", requests.Run)
		n.reportLastRequests = requests.Finish
	}
	for group := range n.holders {
		if n.groupLoad(group).GetBalanced() {
			pool := &availability.PoolReporter{
				Group:   group,
				State:   n.machine,
				Sample:  func() availability.ServerSample { return n.sampleServer(group) },
				Propose: n.proposer.Propose,
			}
			n.tasks.Add(tasks.NodeOptional, "record the availability of pool "+group, pool.Run)
		}
	}
}

// requestsAtRisk returns the running requests, which count as failed if this process reports no more.
// A gate that a reload has retired finishes its requests after its last report, so it has none.
func (n *Node) requestsAtRisk() map[string]uint64 {
	if n.gate.Retiring() {
		return nil
	}
	return n.traffic.InFlight()
}

// groupLoad returns a group's load at this node's gate, or nil.
func (n *Node) groupLoad(group string) *pb.GroupLoad {
	for _, load := range n.traffic.Load() {
		if load.GetGroup() == group {
			return load
		}
	}
	return nil
}

// sampleServer implements availability.PoolReporter.Sample.
func (n *Node) sampleServer(group string) availability.ServerSample {
	server := n.groupLoad(group).GetServer()
	_, primary := n.holders[group].Primary()
	_, leader := n.Leader()
	return availability.ServerSample{
		Serving:    server.GetInPool() && !server.GetFailing(),
		Primary:    primary,
		Leaderless: leader == "",
		Requests:   server.GetRequests(),
	}
}

// outages implements api.Config.Outages.
func (n *Node) outages(
	g *pb.Group,
	history []*pb.Transition,
	level pb.ReadLevel,
) (map[uint64]*pb.Outage, []*pb.Outage) {
	return availability.Server{State: n.machine, Now: time.Now}.History(g, history, level)
}

// lossEvidence implements propose.BatcherConfig.Evidence.
func (n *Node) lossEvidence(group string) *pb.LossEvidence {
	if n.machine.FeatureLevel() < feature.Level3 {
		return nil
	}
	evidence := n.promises.Evidence(group)
	now := n.cfg.Clock.Now()
	noQuorum := n.consensus.NoQuorumAt()
	if slow := n.batcher.LastSlowCommit(); !slow.IsZero() {
		noQuorum = max(noQuorum, now.Add(-time.Since(slow)))
	}
	if noQuorum != 0 {
		evidence.NoQuorumAgoMs = max(1, clock.Millis(now.Sub(noQuorum)))
	}
	return evidence
}
