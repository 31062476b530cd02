// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/gate/upstream"
)

// target is where an attempt goes: to the local server, to another node's gate, or to the fallback
// URL. Targets are comparable, and the zero value is none.
type target struct {
	// local is the server on this node, or nil.
	local *serverside.Server
	// node is the other node, or empty.
	node string
	// epoch is the lease under which the server is the primary, or 0 if it needs none.
	epoch uint64
	// silent is set for a primary whose renewal is overdue, unless its gate has just responded.
	silent bool
	// unchecked is set if the gate must be probed first, because the request cannot be repeated.
	unchecked bool
	// fallback is the kind of fallback target, or empty. With FallbackURL there is neither local
	// nor node.
	fallback string
	// balanced is set if the server serves as one of a pool, without a lease.
	balanced bool
}

// isURL reports whether the target is the fallback URL.
func (t target) isURL() bool { return t.fallback == exchange.FallbackURL }

// name returns the node of a target, or "fallback URL". self is this node.
func (t target) name(self string) string {
	if t.isURL() {
		return "fallback URL"
	}
	return cmp.Or(t.node, self)
}

// kind returns the terms on which the target runs an attempt.
func (t target) kind() attempts.Kind {
	switch {
	case t.balanced:
		return attempts.Balanced
	case t.epoch != 0:
		return attempts.Leased
	default:
		return attempts.Unleased
	}
}

// choose returns the target of a request's next attempt, or why there is none. A request goes to the
// pool or the primary, and then to the fallback URL. Its route's settings only give the order within
// the pool: see order.go.
func (g *Gate) choose(call *call) (target, *protocol.Failure) {
	if call.primaryOnly {
		return g.choosePrimary(call.Group, call.Named)
	}
	if call.balancing != nil {
		if node, ok := call.balancing.Choose(); ok {
			return call.member(node), nil
		}
	}

	primary, failure := g.choosePrimary(call.Group, call.Named)
	if call.balancing != nil {
		primary, failure = g.balancedAtPrimary(call, primary, failure)
	}

	// A fallback applies if there is no primary, or if that is silent or has just failed the request.
	// A final failure, such as an unknown group, stands.
	mayFallBack := call.needsNoLease() && call.Fallback != nil && (failure == nil || !failure.Final)
	fallsBack := mayFallBack && (failure != nil || primary.silent || call.alternatives.avoids(primary))

	order := g.inTurn(call)
	if fallsBack {
		order = append(order, g.substitutes(&call.Policy)...)
	}
	if dest, ok := g.firstUsable(order, call.alternatives); ok {
		return dest, nil
	}
	if fallsBack && g.urlIsDue(call, primary) {
		return target{fallback: exchange.FallbackURL}, nil
	}
	return primary, failure
}

// balancedAtPrimary returns how a balanced request uses the primary when the pool offers no server,
// or why it must wait. A member that has yet to be polled needs no lease, so that the request can
// still be raced if that server stalls. primary and failure are the results of choosePrimary.
func (g *Gate) balancedAtPrimary(call *call, primary target, failure *protocol.Failure) (target, *protocol.Failure) {
	if call.confined { // under the lease, any server would take it
		return target{}, protocol.Unavailable("the request waits for the model server that has crashed with it")
	}
	if failure == nil {
		failure = call.balancing.CheckLeased(primary.name(g.cfg.Node), primary.epoch)
	}
	if failure != nil {
		if failure.Kind == protocol.KindNoPrimary {
			failure.Reason = "the group has no model server that is ready"
		}
		return target{}, failure
	}
	if primary.local == nil && !primary.silent && call.balancing.ChooseUnpolled(primary.node) {
		return call.member(primary.node), nil
	}
	return primary, nil
}

// choosePrimary returns a group's primary. named is set if the client chose the group.
func (g *Gate) choosePrimary(group string, named bool) (target, *protocol.Failure) {
	local := g.serverSide.Server(group)
	primary := g.cfg.Cluster.Primary(group)
	if epoch, ok := local.Epoch(primary); ok {
		return target{local: local, epoch: epoch}, nil
	}

	unknownGroup := !primary.Exists && local == nil
	switch {
	case unknownGroup && named:
		return target{}, &protocol.Failure{
			Status: http.StatusNotFound,
			Reason: "there is no such group: see hactl group list",
			Final:  true,
		}
	case unknownGroup:
		// The request waits for its route's group, because the cluster may have just started.
		return target{}, protocol.Unavailable("no node has a model server of this group (see hactl status)")
	case primary.Node == "" || primary.Node == g.cfg.Node:
		// If the cluster names this node, its lease does not admit new requests now.
		return target{}, protocol.NoPrimary()
	}

	silent := primary.Silent && !g.gates.Alive(primary.Node)
	return target{node: primary.Node, epoch: primary.Epoch, silent: silent}, nil
}

// checkPeer probes a gate that may be lost before it gets a request. A failure after sending would
// leave it unknown whether the request has run. A failed probe is returned as a dial error, which
// shows that nothing was sent.
func (g *Gate) checkPeer(ctx context.Context, attempt *exchange.Attempt, dest target) error {
	var timeout time.Duration
	switch {
	case dest.fallback != "":
		// The standby's host may have been lost together with the primary's.
		timeout = cmp.Or(g.cfg.ProbeTimeout, standbyProbeTimeout)
	case dest.unchecked:
		timeout = cmp.Or(g.cfg.ProbeTimeout, protocol.ReportTimeout)
	case dest.silent:
		// The watcher abandons a replaced primary only for attempts that have waited for a while.
		// This one has sent nothing and can leave at once, so backdate its wait.
		attempt.BeginWait(sockets.Past)
		timeout = upstream.DialTimeout
	default:
		return nil
	}
	if err := g.gates.Check(ctx, dest.node, timeout); err != nil {
		return &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return nil
}

// primaryUnresponsive reports whether the gate of an overdue primary fails to answer probes at
// once.
func (g *Gate) primaryUnresponsive(node string) bool {
	return g.gates.Unresponsive(node, cmp.Or(g.cfg.ProbeTimeout, overdueProbeTimeout))
}
