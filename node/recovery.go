// SPDX-License-Identifier: Apache-2.0

package node

import (
	"github.com/hastate/hastate/internal/cluster/recovery"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (n *Node) openGeneration() (err error) {
	n.generation, err = recovery.OpenGeneration(n.dir.File(recovery.File))
	return err
}

// mustNotLead reports whether this node must neither lead nor stand for election.
func (n *Node) mustNotLead() bool { return n.discovery.Suspended() || n.generation.Pending() }

// openRecovery adds the services behind "hactl recover".
func (n *Node) openRecovery() {
	n.generation.Bind(n.raft)
	n.recovery = &recovery.Node{
		Dir:        n.dir,
		Generation: n.generation,
		Raft:       n.raft,
		Diverged:   n.Diverged,
		Deliver:    n.transport.Deliver,
		Peers:      n.discovery,
		Profile:    n.cfg.Profile,
		Logger:     n.log,
	}
	pb.RegisterRecoveryServiceServer(n.grpcServer, n.recovery)
	pb.RegisterSurvivorServiceServer(n.grpcServer, n.recovery)
}
