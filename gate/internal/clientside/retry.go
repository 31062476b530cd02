// SPDX-License-Identifier: Apache-2.0

package clientside

import (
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

// noNewOutput tells recordLoss that the client got nothing from the lost attempt.
const noNewOutput = false

// classify decides whether a client's request may be sent again, may go to a fallback target, and
// may be balanced.
func (g *Gate) classify(call *call, out *http.Request) {
	info := &call.Info
	if !info.Repeatable || out.Header.Get("Upgrade") != "" {
		return
	}
	resumeEnabled := call.Resume != resume.Off && call.Resume != resume.Never

	// A request that depends on its server's state stays there. One that is pinned only because its
	// body has not been read may still be sent again: see repeatable.
	if info.Pinned && (info.Kept || info.MayStore) {
		obstacle := usesState
		if !info.Kept {
			obstacle = bodyNotKept
		}
		if resumeEnabled {
			call.Result.Unprotected = obstacle
			call.Result.NotResumed = obstacle.Detail
		}
		return
	}

	call.resends = resumeEnabled && out.Method == http.MethodPost
	if call.Fallback != nil && info.Stateless {
		call.allowFallback(out)
	}
	if call.Balance != "" && info.Stateless && !info.Pinned {
		g.allowBalancing(call)
	}
}

// repeatable reports whether a request that has reached a server may go to another.
func (c *call) repeatable() bool {
	if c.Idempotent {
		return true
	}
	if !c.resends {
		return false
	}
	// A server cannot have run a request whose body is incomplete.
	_, whole := c.Body.Whole(c.Length)
	return !whole || !c.Info.Pinned
}

// original returns the client's call, which has the budget and the history. That is c itself,
// unless c belongs to a second attempt.
func (c *call) original() *call {
	if c.parent != nil {
		return c.parent
	}
	return c
}

// allowance returns what the request's retry budget still allows.
func (c *call) allowance() attempts.Allowance { return c.original().budget.State() }

// exhausted reports whether the request has failed with so many servers that it may be the cause.
// It applies the stricter limit of an unbalanced request to all.
func (c *call) exhausted() bool { return !c.allowance().MayRun(false) }

// recordLoss records the loss of an attempt that a server may have begun, and reports whether
// another may follow. connErr is the error of its connection, or nil if the server or its gate has
// reported the failure. newOutput is set if the client got output from the attempt.
func (g *Gate) recordLoss(call *call, connErr error, newOutput bool) bool {
	budget := &call.original().budget
	balanced := call.balanced != nil

	// If an event canceled the attempt, the connection's error says nothing about the network. The
	// exception is an event that says that the host is unresponsive.
	if cause := call.Cause(); cause != nil && !errors.Is(cause, exchange.ErrUnresponsive) {
		connErr = nil
	}

	// A loss counts as a crash that the request may have caused. Between the gates of a pool, the
	// network may be at fault instead, and a timeout is no evidence against the request.
	mayBeNetwork := connErr != nil && balanced && call.target.local == nil
	crash := !mayBeNetwork || !closedOrTimedOut(connErr)
	budget.Lose(attempts.Loss{Crash: crash, Ran: time.Since(call.attemptBegan), Output: newOutput})
	call.visit.Lost()

	call.pause = call.Config.Cooldown / 2 // hold doubles it
	if call.resends {
		call.faultyNode = call.target.name(g.cfg.Node)
	}

	// Before the request is blamed for such a loss, check that the server has really failed.
	if mayBeNetwork && crash && call.exhausted() && !g.serverDown(call) {
		budget.Excuse()
	}
	return budget.State().MayRun(balanced) && (newOutput || call.repeatable())
}

// closedOrTimedOut reports whether a connection timed out or was closed by this gate.
func closedOrTimedOut(err error) bool {
	if errors.Is(err, net.ErrClosed) {
		return true
	}
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// serverDown reports whether the remote server of a lost attempt is known to have failed. It
// repeats a health check for as long as the network fails, and reports false if that times out.
func (g *Gate) serverDown(call *call) bool {
	ctx, cancel := context.WithTimeout(call.out.Context(), min(upstream.DialTimeout, g.cfg.Limits.HoldTime))
	defer cancel()
	channel := g.cfg.Peers.ToServer(call.target.node, call.Group)
	backoff := retry.Backoff{First: firstPause, Max: 100 * time.Millisecond, Jitter: true}
	for {
		status, _, err := channel.Get(ctx, "/health")
		_, networkFailed := errors.AsType[*protocol.Failure](err)
		// A refused connection is an answer too: the host is there, and its gate is not.
		if !networkFailed || neterr.Refused(err) {
			return status == 0 || status >= http.StatusInternalServerError
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}
