// SPDX-License-Identifier: Apache-2.0

package rpc

import (
	"context"

	"google.golang.org/protobuf/proto"
)

type auditTargetKey struct{}

// SetAuditTarget gives the audit entry of an audited transfer a target, since a stream has no
// single request. The handler must call it before it returns. For other calls it does nothing.
func SetAuditTarget(ctx context.Context, target proto.Message) {
	if slot, ok := ctx.Value(auditTargetKey{}).(*proto.Message); ok {
		*slot = target
	}
}
