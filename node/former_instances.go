// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"time"

	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// removeFormerInstances removes the records of instances that this node no longer has, so that
// status does not list them. It returns when there are none.
func (n *Node) removeFormerInstances(ctx context.Context) error {
	done := false
	for !done && retry.Sleep(ctx, 2*time.Second) == nil {
		done = n.shownNew()
		for _, g := range n.machine.Groups() {
			_, recorded := n.machine.Instance(g.GetName(), n.cfg.NodeID)
			if !recorded || n.holders[g.GetName()] != nil {
				continue
			}
			// A primary's record stays until its lease is over. A failed proposal is repeated in
			// the next round.
			done = false
			if n.shownNew() && (g.GetHolder() != n.cfg.NodeID || g.GetPhase() == pb.GroupPhase_GROUP_PHASE_VACANT) {
				ctx, cancel := context.WithTimeout(ctx, rpc.DefaultDeadline)
				_, _ = n.proposer.Propose(ctx, &pb.Command{
					Op: &pb.Command_RemoveInstance{
						RemoveInstance: &pb.RemoveInstance{Group: g.GetName(), NodeId: n.cfg.NodeID},
					},
				})
				cancel()
			}
		}
	}
	return nil
}
