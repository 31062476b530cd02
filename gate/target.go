// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"net/http"
	"strconv"

	"github.com/cespare/xxhash/v2"

	"github.com/hastate/hastate/gate/internal/attempts"
)

// target is where an attempt goes: to the local instance, or to another node's gate.
type target struct {
	local *localServer
	node  string
	// epoch under which it is the primary; 0: it is asked as a standby.
	epoch uint64
	// silent is Primary.Silent, and its gate has not answered since.
	silent bool
	// fallback is the kind of fallback target, or empty. With fallbackURL there is neither local nor node.
	fallback string
	// balanced is set if it serves as one of a pool, without a lease.
	balanced bool
}

// name is the node of a target, for logs and traces.
func (t target) name(self string) string {
	if t.fallback == fallbackURL {
		return "fallback URL"
	}
	return cmp.Or(t.node, self)
}

func (t target) kind() attempts.Kind {
	switch {
	case t.balanced:
		return attempts.Balanced
	case t.epoch != 0:
		return attempts.Leased
	}
	return attempts.Unleased
}

// enter adds the current attempt to the table, and admits it if the target is local. The caller ends
// the attempt if it fails.
func (t target) enter(x *exchange, method string) *failure {
	switch {
	case t.fallback == fallbackURL:
		return nil // no event concerns it
	case x.prefetched != nil:
		return nil // it has entered as a rival
	case t.local != nil && t.balanced:
		return t.local.takeSlot(x)
	}
	x.table.Add(x.attempt) // before the lease is checked, so that no request slips in behind a cut
	switch {
	case t.local == nil:
	case t.epoch != 0:
		epoch, ok := t.local.Lease()
		return failureIf(!ok || epoch != t.epoch, "the primary's lease has just expired")
	case method == http.MethodPost:
		x.resumeWarming = t.local.warming.Yield()
	}
	return nil
}

// choose returns the first usable target of those that the route and the request allow, or why there is none:
//
//  1. the balanced servers in the request's order, or with Route.Standbys the next standby;
//  2. the primary, under its lease;
//  3. the fallback targets.
//
// A target that has just failed the request is skipped while a later one is usable.
func (g *Gate) choose(x *exchange) (target, *failure) {
	if x.balanced != nil {
		if t, ok := g.chooseBalanced(x); ok {
			return t, nil
		}
	}
	t, f := g.chooseRegular(x)
	if x.fallback == nil || x.Fallback == nil || f != nil && f.final {
		return t, f
	}
	if f == nil && !t.silent && !x.fallback.avoids(t) {
		return t, nil
	}
	// Another model cannot continue a stream. A late renewal alone does not justify the URL.
	lost := t.silent && g.primaryUnresponsive(t.node)
	url := x.fallback.url.Load() && x.stream == nil && (lost || !t.silent)
	overdue := lost || x.allowance().Held >= urlDelay
	if other, ok := g.fallbackTarget(&x.Route, x.fallback, url, overdue); ok {
		return other, nil
	}
	return t, f
}

// chooseRegular is choose without the fallback.
func (g *Gate) chooseRegular(x *exchange) (target, *failure) {
	if x.Standbys && x.retries == 0 {
		if t, ok := g.standby(x); ok || x.peer {
			return t, failureIf(!ok, "the model server of node "+g.cfg.Node+" is not ready")
		}
	}
	b, p := g.local[x.Group], g.cfg.Cluster.Primary(x.Group)
	if b != nil {
		// An epoch that is newer than the lease's is known if it was granted to another: the lease is over, whatever
		// this node's clock says.
		epoch, ok := b.Lease()
		if ok && epoch >= p.Epoch && (!x.peer || x.epoch == epoch) {
			return target{local: b, epoch: epoch}, nil
		}
	}
	switch {
	case x.peer:
		return target{}, failureIf(true, "node "+g.cfg.Node+" does not hold the epoch of the request")
	case x.named && !p.Exists && b == nil:
		return target{}, &failure{status: http.StatusNotFound, reason: "there is no such group: see hactl group list", final: true}
	case !p.Exists && b == nil: // it may be that of a cluster that has just begun
		return target{}, failureIf(true, "no node has a model server of this group (a request may name its group in X-HA-Group)")
	case p.Node == "" || p.Node == g.cfg.Node:
		return target{}, failureIf(true, "the group has no serving primary")
	}
	return target{node: p.Node, epoch: p.Epoch, silent: p.Silent && !g.gates.Alive(p.Node)}, nil
}

// standby picks the next ready standby.
func (g *Gate) standby(x *exchange) (target, bool) {
	b := g.local[x.Group]
	if x.asFallback {
		return target{local: b}, b.acceptsFallback()
	} else if x.peer {
		return target{local: b}, b != nil && b.Ready()
	}
	nodes := g.cfg.Cluster.Standbys(x.Group)
	if len(nodes) == 0 {
		return target{}, false
	}
	node := nodes[g.turn.Add(1)%uint64(len(nodes))]
	if node == g.cfg.Node {
		return target{local: b}, b != nil && b.Ready()
	}
	return target{node: node}, true
}

// poolName is the URL host for a node's gate; the transport finds the address. The port only selects a pool
// of connections. TLS has its own, so that no earlier plaintext connection is reused, and so has each pass:
// after a reload, the old connections still lead to the old process.
func (p Peer) poolName(node string) string {
	port := 1024 + 2*(xxhash.Sum64String(p.Pass)%30000)
	if p.Certificate != "" {
		port++
	}
	return node + ":" + strconv.FormatUint(port, 10)
}
