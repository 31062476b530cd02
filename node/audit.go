// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/observe/audit"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// recordCall is the rpc.AuditFunc.
func (n *Node) recordCall(
	_ context.Context,
	m *rpc.Method,
	who auth.Principal,
	from string,
	req proto.Message,
	err error,
) {
	if err != nil {
		n.noteRemovedHost(who, from)
	}
	n.audit.Record(audit.Call{
		Method:  m.Name,
		Change:  m.Audited && m.Mutates,
		Who:     who,
		From:    from,
		Request: req,
		Err:     err,
	})
}

// storeAudit moves audit entries to the replicated trail.
func (n *Node) storeAudit(ctx context.Context) error {
	return n.audit.Store(ctx, audit.Cluster{
		Read: func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, rpc.DefaultDeadline)
			defer cancel()
			return n.reads.Read(ctx)
		},
		Propose: func(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
			ctx, cancel := context.WithTimeout(ctx, rpc.DefaultDeadline)
			defer cancel()
			return n.proposer.Propose(ctx, cmd)
		},
		HasLeader: func() bool {
			_, id := n.Leader()
			return id != ""
		},
	})
}
