// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/serverside"
	"github.com/hastate/hastate/gate/internal/upstream"
	"github.com/hastate/hastate/internal/base/sockets"
)

// target is where an attempt goes: to the local server, or to another node's gate.
type target struct {
	local *serverside.Server
	node  string
	// epoch is the lease under which the server is the primary, or 0 if it needs none.
	epoch uint64
	// silent is Primary.Silent, unless its gate has responded since.
	silent bool
	// fallback is the kind of fallback target, or empty. With FallbackURL there is neither local
	// nor node.
	fallback string
	// balanced is set if it serves as one of a pool, without a lease.
	balanced bool
}

// name is the node of a target, for logs and traces.
func (t target) name(self string) string {
	if t.fallback == exchange.FallbackURL {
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

// choose returns the first usable target of those that the route and the request allow, or why
// there is none:
//
//  1. the balanced servers in the request's order, or with Route.Standbys the next standby;
//  2. the primary, under its lease;
//  3. the fallback targets.
//
// A target that has just failed the request is skipped while a later one is usable.
func (g *Gate) choose(x *call) (target, *protocol.Failure) {
	if x.balanced != nil {
		if t, ok := g.chooseBalanced(x); ok {
			return t, nil
		}
	}
	t, f := g.chooseRegular(x)
	// Under its lease, the request could not be raced.
	if f == nil && x.balanced != nil && g.pools[x.Group].shunsStalled(t.name(g.cfg.Node)) {
		t = target{}
		f = protocol.UnavailableIf(true, exchange.ErrStalled.Error())
	}
	if x.fallback == nil || x.Fallback == nil || f != nil && f.Final {
		return t, f
	}
	if f == nil && !t.silent && !x.fallback.avoids(t) {
		return t, nil
	}
	// Another model cannot continue a stream. A late renewal alone does not justify the URL.
	lost := t.silent && g.primaryUnresponsive(t.node)
	url := x.fallback.url.Load() && x.stream == nil && (lost || !t.silent)
	overdue := lost || x.allowance().Held >= urlDelay
	if other, ok := g.fallbackTarget(&x.Policy, x.fallback, url, overdue); ok {
		return other, nil
	}
	return t, f
}

// chooseRegular is choose without the pool and the fallback.
func (g *Gate) chooseRegular(x *call) (target, *protocol.Failure) {
	if x.Standbys && x.Result.Retries == 0 {
		if nodes := g.cfg.Cluster.Standbys(x.Group); len(nodes) > 0 {
			if node := nodes[g.turn.Add(1)%uint64(len(nodes))]; node != g.cfg.Node {
				return target{node: node}, nil
			}
			if b := g.server.Server(x.Group); b != nil && b.Ready() {
				return target{local: b}, nil
			}
		}
	}
	return g.choosePrimary(x.Group, x.Named)
}

// choosePrimary returns a group's primary. named is set if the client chose the group.
func (g *Gate) choosePrimary(group string, named bool) (target, *protocol.Failure) {
	b := g.server.Server(group)
	p := g.cfg.Cluster.Primary(group)
	switch epoch, ok := b.Epoch(p); {
	case ok:
		return target{local: b, epoch: epoch}, nil
	case named && !p.Exists && b == nil:
		return target{}, &protocol.Failure{
			Status: http.StatusNotFound,
			Reason: "there is no such group: see hactl group list",
			Final:  true,
		}
	case !p.Exists && b == nil: // the cluster may have just started
		return target{}, protocol.UnavailableIf(
			true,
			"no node has a model server of this group (a request may name its group in X-HA-Group)",
		)
	case p.Node == "" || p.Node == g.cfg.Node:
		return target{}, protocol.UnavailableIf(true, "the group has no serving primary")
	}
	return target{node: p.Node, epoch: p.Epoch, silent: p.Silent && !g.gates.Alive(p.Node)}, nil
}

// checkPeer probes a gate that may be lost before it gets a request, because a request that was
// sent may have run. The error is a dial error.
func (g *Gate) checkPeer(ctx context.Context, a *exchange.Attempt, t target) error {
	timeout := upstream.DialTimeout
	switch {
	case t.fallback != "": // its host may have been lost together with the primary's
		timeout = cmp.Or(g.cfg.ProbeTimeout, standbyProbeTimeout)
	case t.silent:
		a.BeginWait(sockets.Past) // nothing was sent, so a new primary ends the attempt at once
	default:
		return nil
	}
	if err := g.gates.Check(ctx, t.node, timeout); err != nil {
		return &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return nil
}

// primaryUnresponsive reports whether the gate of an overdue primary fails to answer probes at
// once.
func (g *Gate) primaryUnresponsive(node string) bool {
	return g.gates.Unresponsive(node, cmp.Or(g.cfg.ProbeTimeout, overdueProbeTimeout))
}

const (
	// urlDelay is how long a request waits before it goes to the URL while a standby is about to
	// take over.
	urlDelay = 2 * time.Second
	// standbyProbeTimeout is how long a standby's gate has to respond before the next target is
	// tried.
	standbyProbeTimeout = 250 * time.Millisecond
)

// fallbackState is what a request that may fall back remembers between attempts.
type fallbackState struct {
	// failed is when each target last failed.
	failed map[target]time.Time
	// url is whether the URL may be tried. A request goes there at most once.
	url atomic.Bool
}

// allowFallback lets a client's stateless request use its route's fallback.
func (x *call) allowFallback(r *http.Request) {
	looped := slices.ContainsFunc(r.Header["Via"], func(via string) bool { return strings.Contains(via, viaFallback) })
	otherModel := x.Info.ModelSpecific && x.Fallback.Model != ""
	x.Idempotent = true
	x.fallback = &fallbackState{}
	x.fallback.url.Store(r.Method == http.MethodPost && !x.GRPC && !looped && !otherModel)
	x.MayDetach = slices.Contains(x.Fallback.Targets, exchange.FallbackStandby)
}

// avoid notes that a target has failed, so that the next attempts prefer the others.
func (s *fallbackState) avoid(t target) {
	if s.failed == nil {
		s.failed = map[target]time.Time{}
	}
	t.silent = false
	s.failed[t] = time.Now()
	if t.fallback == exchange.FallbackURL {
		s.url.Store(false)
	}
}

// avoids reports whether a target failed a moment ago. s may be nil.
func (s *fallbackState) avoids(t target) bool { return s != nil && time.Since(s.failed[t]) < Cooldown }

// fallbackTarget returns the first usable target of a route. Unless the primary is overdue, the URL
// is not used while the cluster can elect a successor: a switchover must not send prompts
// elsewhere.
func (g *Gate) fallbackTarget(r *exchange.Policy, s *fallbackState, url, overdue bool) (target, bool) {
	b := g.server.Server(r.Group)
	standbys := g.cfg.Cluster.Candidates(r.Group)
	quorum := g.cfg.Cluster.Quorum()
	for _, name := range r.Fallback.Targets {
		switch name {
		case exchange.FallbackStandby:
			for _, node := range standbys {
				t := target{node: node, fallback: name}
				usable := !g.gates.Unresponsive(node, cmp.Or(g.cfg.ProbeTimeout, standbyProbeTimeout))
				if node == g.cfg.Node {
					t = target{local: b, fallback: name}
					usable = b.AcceptsFallback()
				}
				if usable && !s.avoids(t) {
					return t, true
				}
			}
		case exchange.FallbackLocal:
			if t := (target{local: b, fallback: name}); !quorum && b.AcceptsFallback() && !s.avoids(t) {
				return t, true
			}
		default:
			return target{fallback: exchange.FallbackURL}, url && (overdue || !quorum || len(standbys) == 0)
		}
	}
	return target{}, false
}
