// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/observe/drill"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// drillFaults are the faults that a drill can inject into this node.
type drillFaults struct {
	isolation  drill.Isolation
	restarters map[string]drill.Restarter
}

// addInstance offers a model server to kill-server drills if this node can restart it.
func (f *drillFaults) addInstance(group string, in adapter.Instance) {
	if r, ok := in.(drill.Restarter); ok {
		if f.restarters == nil {
			f.restarters = map[string]drill.Restarter{}
		}
		f.restarters[group] = r
	}
}

// openDrills adds the service and the task behind "hactl drill".
func (n *Node) openDrills() {
	s := &drill.Server{
		NodeID: n.cfg.NodeID, State: n.machine, Isolation: &n.drills.isolation, Restarters: n.drills.restarters,
		Read: n.reads.Read, Propose: n.proposer.Propose, Conn: n.transport.Conn,
		Status: n.services.LocalStatus, Switchover: n.services.LocalSwitchover, TrySpare: n.trySpare,
		ReserveSpare: n.reserveSpare,
	}
	pb.RegisterDrillServiceServer(n.grpcServer, s)
	n.tasks.Add(tasks.NodeOptional, "run drills", s.Run)
}

// checkSuspended runs for each message from a member. An isolation holds it, for a limited time.
func (n *Node) checkSuspended() error {
	if err := n.drills.isolation.Check(context.Background()); err != nil {
		return err
	}
	return n.discovery.CheckSuspended()
}

// checkPeer runs for each call from another node, except for those of Raft.
func (n *Node) checkPeer(ctx context.Context) error {
	if err := n.drills.isolation.Check(ctx); err != nil {
		return err
	}
	return n.transport.CheckIncoming(ctx)
}

// gateLease is the lease as the gate sees it. An isolated node's gate admits no requests, so that
// clients see the gap of a real partition.
func (n *Node) gateLease(group string) (epoch uint64, valid bool) {
	epoch, valid = n.holders[group].Primary()
	return epoch, valid && !n.drills.isolation.Active()
}
