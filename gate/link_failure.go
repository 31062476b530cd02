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

// linkCheckPause is the time between two health checks over a failing network link.
const linkCheckPause = 20 * time.Millisecond

// excuseLinkFailure gives a balanced request one more attempt if its last one lost the connection to
// another gate whose server is healthy. The request crashed nothing: this host's network may be at fault.
func (g *Gate) excuseLinkFailure(x *exchange) bool {
	if x.linkExcused || !x.at.balanced || x.at.local != nil || x.crash.level != suspects.Clear || x.out.Context().Err() != nil {
		return false
	}
	node := x.at.node
	channel := g.peerClient.channel(node, x.Group, "Accept", "*/*")
	healthy, _, _ := g.healthChecks.Do("link "+node+" "+x.Group, func() (any, error) {
		return channel.awaitHealth(context.WithoutCancel(x.out.Context())), nil // it has a timeout
	})
	if x.linkExcused, _ = healthy.(bool); x.linkExcused {
		x.lost--
		x.crash.crashed = slices.DeleteFunc(x.crash.crashed, func(crashed string) bool { return crashed == node })
	}
	return x.linkExcused
}

// awaitHealth repeats a health check until one gets through, and reports whether the server is up.
func (c sideChannel) awaitHealth(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	for {
		status, _, err := c.get(ctx, "/health")
		if _, network := errors.AsType[*failure](err); !network || errors.Is(err, syscall.ECONNREFUSED) {
			return status != 0 && status < http.StatusInternalServerError
		}
		if retry.Sleep(ctx, linkCheckPause) != nil {
			return false
		}
	}
}
