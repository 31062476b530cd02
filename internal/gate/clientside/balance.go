// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// allowBalancing lets a client's request go to any server of its pool.
func (g *Gate) allowBalancing(call *call) {
	// A response that may be stored must be on the primary, where the next turn looks for it.
	if call.Info.MayStore && g.MayStore(call.Group) {
		return
	}
	call.balancing = g.pools[call.Group].NewRequest(call.Exchange, call.out, call)
	if call.alternatives == nil {
		call.alternatives = &alternatives{}
	}
}

// member returns the target for a member of the request's pool.
func (c *call) member(node string) target {
	dest := c.gate.targetAt(c.Group, node)
	dest.balanced = true
	return dest
}

// Avoids implements pool.Attempts.
func (c *call) Avoids(node string) bool {
	return len(c.alternatives.failed) > 0 && c.alternatives.avoids(c.member(node))
}

// HasFailed implements pool.Attempts.
func (c *call) HasFailed(node string) bool {
	_, failed := c.alternatives.failed[c.member(node)]
	return failed
}

// Failures implements pool.Attempts.
func (c *call) Failures() (nodes []string) {
	for failed := range c.alternatives.failed {
		nodes = append(nodes, failed.name(c.Config.Node))
	}
	return nodes
}

// OutputModel implements pool.Attempts.
func (c *call) OutputModel() (routing.Served, bool) {
	if c.stream == nil || !c.stream.splicer.Delivered() {
		return routing.Served{}, false
	}
	return c.stream.model, true
}

// Rival implements pool.Attempts.
func (c *call) Rival() (string, bool) { return c.rivalNode, c.rival != nil && c.rival.Active() }

// nextTarget returns the target of a client's next attempt. It waits while the request's pool is
// full.
func (g *Gate) nextTarget(call *call, out *http.Request) (target, *protocol.Failure) {
	if dest, failure, decided := call.adoptHedge(); decided {
		return dest, failure
	}

	ctx := out.Context()
	for {
		dest, failure := g.choose(call)
		needsSlot := failure == nil && dest.balanced && call.NeedsSlot()
		if !needsSlot {
			return dest, failure
		}
		if call.balancing.TakeSlot(dest.name(g.cfg.Node)) {
			return dest, nil
		}

		node, failure := call.awaitSlot(ctx)
		granted := node != ""
		switch {
		case ctx.Err() != nil && !granted:
			return target{}, protocol.Unavailable(context.Cause(ctx).Error())
		case failure != nil:
			if failure.Status == http.StatusTooManyRequests {
				return target{}, call.Reject("queue", failure)
			}
			failure.Final = true
			return target{}, failure
		case granted:
			return call.member(node), nil
		}
		// The pool cannot take the request anymore, but the primary or a fallback target may.
	}
}

// awaitSlot is pool.Request.AwaitSlot, and records how long the request has waited.
func (c *call) awaitSlot(ctx context.Context) (node string, _ *protocol.Failure) {
	began := time.Now()
	hadTurn := c.Result.Retries > 0 || c.resuming() || c.isHedge()
	node, failure := c.balancing.AwaitSlot(ctx, hadTurn, c.checkQueued)
	c.Result.Queued += time.Since(began)
	c.history.noteWait(time.Since(began))
	return node, failure
}

// checkQueued is the request's pool.Patience.
func (c *call) checkQueued(outlook pool.Outlook) (stay bool, _ *protocol.Failure) {
	c.gate.extendHoldIfStarting(c)
	if outlook == pool.Reachable {
		return true, nil
	}

	// A client's request that has had no attempt yet may move to newer routes.
	mayStartOver := c.attempt == nil && !c.isHedge()
	if rerouted := c.Rerouted(); rerouted != nil && mayStartOver {
		return false, rerouted
	}
	if outlook == pool.NoServer || c.Fallback != nil {
		return false, nil // the primary or a fallback target may take it
	}

	// It has nowhere else to go, so it keeps its turn through a network dropout, for the hold time.
	c.budget.Hold(pool.QueueCheck)
	if c.budget.State().Held < c.Config.Limits.HoldTime {
		return true, nil
	}
	return false, c.gate.holdTimeout(c, protocol.Unavailable("no server's gate can be reached"))
}

// prepareContinuation gives req its body, which takes several round trips. If the server's window
// grows meanwhile, so does the request's limit. A refusal would put it behind requests that came later.
func (g *Gate) prepareContinuation(call *call, dest target, req *http.Request) *protocol.Failure {
	if !dest.balanced || dest.local != nil {
		return call.stream.prepare(dest, req)
	}

	pool := g.pools[call.Group]
	before := pool.Window(dest.node)
	failure := call.stream.prepare(dest, req)
	if state := call.balancing; before > 0 && state.Limit >= before {
		state.Limit += max(0, pool.Window(dest.node)-before)
		req.Header.Set(protocol.HeaderBalance, state.Encode(g.cfg.Node))
	}
	return failure
}

// refusedAsFull reports whether the latest attempt failed only because its server in the pool is
// full.
func (c *call) refusedAsFull(failure *protocol.Failure) bool {
	return c.target.balanced && failure.Refusal == protocol.RefusedFull
}
