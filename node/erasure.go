// SPDX-License-Identifier: Apache-2.0

package node

import (
	"errors"

	"github.com/hastate/hastate/internal/base/tasks"
	"github.com/hastate/hastate/internal/storage/erase"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openErasure adds the service and the task behind "hactl session purge".
func (n *Node) openErasure() *erase.Eraser {
	dropOldData := func(index uint64) error { return errors.Join(n.dir.PurgeAside(), n.consensus.CompactTo(index)) }
	eraser := erase.NewEraser(n.dir, dropOldData, n.log)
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
