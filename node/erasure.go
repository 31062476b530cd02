// SPDX-License-Identifier: Apache-2.0

package node

import (
	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/storage/erase"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openErasure adds the service and the task behind "hactl session purge".
func (n *Node) openErasure() *erase.Eraser {
	eraser := erase.NewEraser(n.dir, n.consensus.CompactTo, n.log)
	server := erase.Server{
		NodeID:  n.cfg.NodeID,
		Eraser:  eraser,
		Read:    n.reads.Read,
		Propose: n.proposer.Propose,
		Conn:    n.transport.Conn,
	}
	pb.RegisterErasureServiceServer(n.grpcServer, server)
	n.tasks.Add(tasks.LeaderOptional, "delete cleared conversations", server.FinishClears)
	n.tasks.Add(tasks.NodeOptional, "erase purged sessions", eraser.Run)
	return eraser
}
