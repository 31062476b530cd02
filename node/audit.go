// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/security/audit"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// recordCall is the rpc.AuditFunc.
func (n *Node) recordCall(_ context.Context, m *rpc.Method, who auth.Principal, from string, req proto.Message, err error) {
	n.audit.Record(audit.Call{Method: m.Name, Change: m.Audited && m.Mutates, Who: who, From: from, Request: req, Err: err})
}

// storeAudit moves audit entries to the replicated trail. Only a refusal fails the task. A missing
// quorum is a problem of its own in status, and must not leave another one behind.
func (n *Node) storeAudit(ctx context.Context) error {
	read := func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, rpc.DefaultDeadline)
		defer cancel()
		return n.reads.Read(ctx)
	}
	refused := false
	propose := func(ctx context.Context, cmd *pb.Command) error {
		ctx, cancel := context.WithTimeout(ctx, rpc.DefaultDeadline)
		defer cancel()
		res, err := n.proposer.Propose(ctx, cmd)
		if err != nil {
			refused = errors.Is(err, hastate.ErrInvalid)
			return err
		}
		err = hastate.FromResult(res, "", 0)
		refused = err != nil
		return err
	}
	for {
		err := n.audit.Run(ctx, read, propose)
		if err == nil || refused || retry.Sleep(ctx, time.Second) != nil {
			return err
		}
		n.log.Debug("audit entries are waiting for a quorum", "error", err)
	}
}
