// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"context"
	"io"
)

// Deliver hands a request to this node's own Raft, without any check, and returns the response.
// body is the snapshot of an InstallSnapshot request. It exists for recovery from quorum loss.
func (t *Transport) Deliver(ctx context.Context, request any, body io.Reader) (any, error) {
	return t.handOver(ctx, request, body)
}
