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

// excuseLinkFailure gives a balanced request one more attempt if its last one lost the connection to
// another gate whose server is healthy. The request crashed nothing: this host's network may be at fault.
func (g *Gate) excuseLinkFailure(x *exchange) bool {
	if x.linkExcused || !x.at.balanced || x.at.local != nil || x.crash.level != suspects.Clear {
		return false
	}
	ctx, cancel := context.WithTimeout(x.out.Context(), min(unconfirmed, g.cfg.Limits.HoldTime))
	defer cancel()
	node := x.at.node
	if x.linkExcused = g.peerClient.channel(node, x.Group, "Accept", "*/*").awaitHealth(ctx); x.linkExcused {
		x.lost--
		x.crash.crashed = slices.DeleteFunc(x.crash.crashed, func(crashed string) bool { return crashed == node })
	}
	return x.linkExcused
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
