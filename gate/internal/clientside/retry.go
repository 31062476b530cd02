// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/neterr"
	"github.com/hastate/hastate/internal/base/retry"
)

// Cooldown is how long a request avoids a server that failed it. A crashing host may still accept
// connections for that long, and then reset them.
const Cooldown = 500 * time.Millisecond

// original returns the client's call, which has the budget and the history also for a second
// attempt.
func (x *call) original() *call { return cmp.Or(x.parent, x) }

func (x *call) allowance() attempts.Allowance { return x.original().budget.State() }

// exhausted reports whether the request has failed with so many servers that it may be the cause.
func (x *call) exhausted() bool { return !x.allowance().MayRun(false) }

// recordLoss records the loss of an attempt that a server may have begun, and reports whether
// another may follow. broken is the error of its connection, or nil if the server or its gate has
// reported the failure.
func (g *Gate) recordLoss(x *call, broken error, output bool) bool {
	budget := &x.original().budget
	balanced := x.balanced != nil
	if cut := x.Cause(); cut != nil && !errors.Is(cut, exchange.ErrUnresponsive) {
		broken = nil
	}
	// Between gates, the network may be at fault. A timeout is no evidence against the request.
	remote := broken != nil && balanced && x.at.local == nil
	timeout, _ := errors.AsType[net.Error](broken)
	crash := !remote || !errors.Is(broken, net.ErrClosed) && (timeout == nil || !timeout.Timeout())
	budget.Lose(attempts.Loss{Crash: crash, Ran: time.Since(x.attemptBegan), Output: output})
	x.visit.Lost()
	x.pause = x.Config.Cooldown / 2
	if x.resends { // hold doubles the pause
		x.faultyNode = x.at.name(g.cfg.Node)
	}
	if remote && crash && x.exhausted() && !g.serverDown(x) {
		budget.Excuse()
	}
	return budget.State().MayRun(balanced) && (output || x.repeatable())
}

// serverDown reports whether the remote server of a lost attempt is known to have failed.
func (g *Gate) serverDown(x *call) bool {
	ctx, cancel := context.WithTimeout(x.out.Context(), min(upstream.DialTimeout, g.cfg.Limits.HoldTime))
	defer cancel()
	channel := g.cfg.Peers.ToServer(x.at.node, x.Group)
	for backoff := (retry.Backoff{First: firstPause, Max: 100 * time.Millisecond, Jitter: true}); ; {
		status, _, err := channel.Get(ctx, "/health")
		if _, network := errors.AsType[*protocol.Failure](err); !network || neterr.Refused(err) {
			return status == 0 || status >= http.StatusInternalServerError
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}

// classify decides whether a client's request may run twice, and on a fallback target.
func (g *Gate) classify(x *call, out *http.Request) {
	if !x.Info.Repeatable || out.Header.Get("Upgrade") != "" {
		return
	}
	enabled := x.Resume != resume.Off && x.Resume != resume.Never
	if x.Info.Pinned && (x.Info.Kept || x.Info.MayStore) {
		o := usesState
		if !x.Info.Kept {
			o = bodyNotKept
		}
		if enabled {
			x.Result.Unprotected = o
			x.Result.NotResumed = o.Detail
		}
		return
	}
	x.resends = enabled && out.Method == http.MethodPost
	if x.Fallback != nil && x.Info.Stateless {
		x.allowFallback(out)
	}
	if x.Balance != "" && x.Info.Stateless && !x.Info.Pinned {
		g.allowBalancing(x)
	}
}

// repeatable reports whether a request that reached a server may go to another.
func (x *call) repeatable() bool {
	if x.Idempotent || !x.resends {
		return x.Idempotent
	}
	_, whole := x.Body.Whole(x.Length)
	return !whole || !x.Info.Pinned // a server cannot have run an incomplete request
}

// beforeSend checks a server that has failed the request before, and builds the request that
// resumes a stream.
func (g *Gate) beforeSend(x *call, t target, req *http.Request) *protocol.Failure {
	toPeer := req.Header
	if t.local != nil {
		toPeer = nil
	}
	if f := x.CheckCrashes(toPeer); f != nil {
		return f
	}
	failedBefore := x.faultyNode == t.name(g.cfg.Node) || t.balanced && !x.fallback.failed[t].IsZero()
	if failedBefore && g.sideChannel(t, req).Health(req.Context()) >= http.StatusInternalServerError {
		return protocol.UnavailableIf(true, "the model server's engine has failed")
	}
	if x.stream != nil {
		return x.stream.prepare(t, req)
	}
	return x.CheckServerKey(req, func(req *http.Request) upstream.Channel { return g.sideChannel(t, req) })
}
