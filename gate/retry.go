// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/internal/base/neterr"
	"github.com/hastate/hastate/internal/base/retry"
)

// cooldown is how long a request avoids a server that failed it. A crashing host may still accept
// connections for that long, and then reset them.
const cooldown = 500 * time.Millisecond

// request returns the client's exchange, which has the budget and the story also for a second attempt.
func (x *exchange) request() *exchange { return cmp.Or(x.owner, x) }

func (x *exchange) allowance() attempts.Allowance { return x.request().budget.State() }

// exhausted reports whether the request has failed with so many servers that it may be the cause.
func (x *exchange) exhausted() bool { return !x.allowance().MayRun(false) }

// again records the loss of an attempt that a server may have begun, and reports whether another may
// follow. broken is the error of its connection, or nil if the server or its gate has reported the failure.
func (g *Gate) again(x *exchange, broken error, output bool) bool {
	budget, balanced := &x.request().budget, x.balanced != nil
	if cut := x.why(); cut != nil && !errors.Is(cut, errUnresponsive) {
		broken = nil
	}
	// Between gates, the network may be at fault. A timeout is no evidence against the request.
	remote := broken != nil && balanced && x.at.local == nil
	timeout, _ := errors.AsType[net.Error](broken)
	crash := !remote || !errors.Is(broken, net.ErrClosed) && (timeout == nil || !timeout.Timeout())
	budget.Lose(attempts.Loss{Crash: crash, Ran: time.Since(x.attemptBegan), Output: output})
	g.crashes.lost(x)
	if x.pause = x.cooldown / 2; x.resends { // hold doubles the pause
		x.suspect = x.at.name(g.cfg.Node)
	}
	if remote && crash && x.exhausted() && !g.serverDown(x) {
		budget.Excuse()
	}
	return budget.State().MayRun(balanced) && (output || x.repeatable())
}

// serverDown reports whether the remote server of a lost attempt is known to have failed.
func (g *Gate) serverDown(x *exchange) bool {
	ctx, cancel := context.WithTimeout(x.out.Context(), min(dialTimeout, g.cfg.Limits.HoldTime))
	defer cancel()
	channel := g.peerClient.channel(x.at.node, x.Group, "Accept", "*/*")
	for backoff := (retry.Backoff{First: firstPause, Max: 100 * time.Millisecond, Jitter: true}); ; {
		status, _, err := channel.get(ctx, "/health")
		if _, network := errors.AsType[*failure](err); !network || neterr.Refused(err) {
			return status == 0 || status >= http.StatusInternalServerError
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}
