// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"errors"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// Cooldown is how long a request avoids a server that failed it. A crashing host may still accept
// connections for that long, and then reset them.
const Cooldown = 500 * time.Millisecond

// noNewOutput tells recordLoss that the client got nothing from the lost attempt.
const noNewOutput = false

// classify sets up what the request's facts allow: sending it again, a fallback target, and a pool.
func (g *Gate) classify(call *call, out *http.Request) {
	if !call.Info.Repeatable {
		return
	}
	if call.StaysOnServer() {
		obstacle := usesState
		if !call.Info.Kept {
			obstacle = bodyNotKept
		}
		if call.Resumes() {
			call.Result.Unprotected = obstacle
			call.Result.NotResumed = obstacle.Detail
		}
		return
	}

	call.resendAllowed = call.Resumes() && out.Method == http.MethodPost
	if call.MayFallBack() {
		call.allowFallback(out)
	}
	if call.MayBalance() {
		g.allowBalancing(call)
	}
}

// mayRunTwice reports whether HTTP, the server, or the route's pool or fallback allows the request to
// run twice.
func (c *call) mayRunTwice() bool { return c.Info.Idempotent || c.isTurn.Load() || c.needsNoLease() }

// repeatable reports whether it is safe to run a request again that a server may have begun. It
// does not check whether the body is still there, or whether retries are left.
func (c *call) repeatable() bool {
	if c.mayRunTwice() {
		return true
	}
	if !c.resendAllowed {
		return false
	}
	// A pinned request must not run twice, but no server can have run it while its body is
	// incomplete.
	return !c.Body.Complete() || !c.Info.Pinned
}

// original returns the client's call, which has the budget and the history. That is c itself,
// unless c belongs to a hedge.
func (c *call) original() *call {
	if c.parent != nil {
		return c.parent
	}
	return c
}

// allowance returns what the request's retry budget still allows.
func (c *call) allowance() attempts.Allowance { return c.original().budget.State() }

// retriesExhausted reports whether the request has failed with so many servers that it may be the
// cause.
func (c *call) retriesExhausted() bool { return !c.allowance().MayRun() }

// startCooldown makes the next hold pause for the cooldown before the request returns to the same
// target. It sets half of that, because each hold doubles the pause first.
func (c *call) startCooldown() { c.pause = c.Config.Cooldown / 2 }

// recordLoss records the loss of an attempt that a server may have begun, and reports whether
// another may follow. connErr is the error of its connection, or nil if the server or its gate has
// reported the failure. newOutput is set if the client got output from the attempt.
func (g *Gate) recordLoss(call *call, connErr error, newOutput bool) bool {
	budget := &call.original().budget
	call.visit.Lost()
	if call.Result.Fault != nil && call.target.balanced {
		call.noteOutdone(call.target.name(g.cfg.Node))
	}

	// If an event canceled the attempt, the connection's error says nothing about the network. The
	// exception is an event that says that the host is unresponsive.
	if cause := call.Cause(); cause != nil && !errors.Is(cause, exchange.ErrUnresponsive) {
		connErr = nil
	}

	// A connection to another gate of a pool that timed out or was closed here points to the network.
	mayBeNetwork := connErr != nil && call.balancing != nil && call.target.local == nil
	switch {
	case mayBeNetwork && closedOrTimedOut(connErr):
		budget.Lose(false)
	case !budget.State().NeedsCrash():
		budget.Lose(true)
	case g.serverDown(call):
		budget.Lose(true)
		if call.Digest == "" { // no gate could confine it
			budget.Exhaust()
		}
	case mayBeNetwork:
		budget.Lose(false)
	default:
		budget.Exhaust()
	}

	call.Result.Lost = budget.State().Failures > 0
	call.startCooldown()
	if call.resendAllowed {
		call.lastLostNode = call.target.name(g.cfg.Node)
	}

	// After new output, the next attempt continues the stream and repeats nothing.
	return budget.State().MayRun() && (newOutput || call.repeatable())
}

// followConfinement acts on the failure with which a server's gate turns a confined request away, and
// returns any other as it is. The request waits for one of its own servers, unless it has just crashed
// the only one. Its client then gets an error, as it would without a gate.
func (c *call) followConfinement(failure *protocol.Failure) *protocol.Failure {
	record, isConfined := strings.CutPrefix(failure.Refusal, protocol.RefusedSuspect)
	if !isConfined || c.isHedge() {
		return failure
	}
	if c.Lost() && attempts.DecodeSuspect(record, time.Now()).IsCause {
		c.budget.Exhaust()
		c.hasCrashedServer = true
		return &protocol.Failure{
			Status: http.StatusBadGateway,
			Final:  true,
			Code:   "request_crashes_server",
			Reason: "the model server has crashed again with this request: " +
				"change it, or have the operator check the server's logs",
		}
	}

	c.confined = true
	if !c.Config.Limits.HoldTimeIsSet {
		c.extendHold()
	}
	return failure
}

// closedOrTimedOut reports whether a connection timed out or was closed by this gate.
func closedOrTimedOut(err error) bool {
	if errors.Is(err, net.ErrClosed) {
		return true
	}
	netErr, ok := errors.AsType[net.Error](err)
	return ok && netErr.Timeout()
}

// serverDown reports whether the server of a lost attempt is known to have failed. It repeats a
// health check for as long as the network fails, and reports false if that times out.
func (g *Gate) serverDown(call *call) bool {
	if local := call.target.local; local != nil {
		return local.Down()
	}
	ctx, cancel := context.WithTimeout(call.out.Context(), min(upstream.DialTimeout, g.cfg.Limits.HoldTime))
	defer cancel()
	channel := g.cfg.Peers.ToServer(call.target.node, call.Group)
	backoff := retry.Backoff{First: firstPause, Max: 100 * time.Millisecond, Jitter: true}
	for {
		status, _, err := channel.Get(ctx, "/health")
		_, networkFailed := errors.AsType[*protocol.Failure](err)
		// A refused connection settles it too: the host is up, but its gate is not running.
		if !networkFailed || sockets.Refused(err) {
			noResponse := status == 0
			return noResponse || status >= http.StatusInternalServerError
		}
		if backoff.Wait(ctx) != nil {
			return false
		}
	}
}
