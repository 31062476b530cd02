// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"syscall"
	"time"

	"github.com/hastate/hastate/gate/internal/suspects"
	"github.com/hastate/hastate/internal/base/retry"
)

// maxLinkFailures is how many extra attempts a request gets for failures of the network.
const maxLinkFailures = 5

// excuseLinkFailure gives a balanced request one more attempt if its last one lost contact with
// another gate whose server is healthy. The request crashed nothing: this host's network may be at fault.
func (g *Gate) excuseLinkFailure(x *exchange, disconnected bool) bool {
	if cut := x.why(); cut != nil {
		disconnected = errors.Is(cut, errUnresponsive)
	}
	if !disconnected || x.linkFailures >= maxLinkFailures || !x.at.balanced || x.at.local != nil || x.crash.level != suspects.Clear {
		return false
	}
	ctx, cancel := context.WithTimeout(x.out.Context(), min(unconfirmed, g.cfg.Limits.HoldTime))
	defer cancel()
	if !g.peerClient.channel(x.at.node, x.Group, "Accept", "*/*").awaitHealth(ctx) {
		return false
	}
	x.linkFailures++
	x.lost, x.losses = min(x.lost, maxLost-1), min(x.losses, maxLosses-1)
	x.crash.crashed = slices.DeleteFunc(x.crash.crashed, func(node string) bool { return node == x.at.node })
	return true
}

// awaitHealth repeats a health check until one gets through, and reports whether the server is up.
func (c sideChannel) awaitHealth(ctx context.Context) bool {
	backoff := retry.Backoff{First: firstPause, Max: 100 * time.Millisecond, Jitter: true}
	for {
		status, _, err := c.get(ctx, "/health")
		if _, network := errors.AsType[*failure](err); !network || errors.Is(err, syscall.ECONNREFUSED) {
			return status != 0 && status < http.StatusInternalServerError
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}
