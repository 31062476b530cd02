// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"slices"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
)

const (
	// The watcher runs at fastWatch while a request may have another server to go to.
	slowWatch, fastWatch = 250 * time.Millisecond, 20 * time.Millisecond
	// stallTime is how long an attempt must have waited for another gate before that gate is
	// suspected.
	stallTime = time.Second
	// handoverTime is how long the responses of a primary that handed over in good order may take
	// to arrive.
	handoverTime = 10 * time.Second
	// overdueProbeTimeout is how long the gate of an overdue primary has to respond before its
	// requests move. The probe tells a lost host from a lost Raft leader, which delays renewals
	// too.
	overdueProbeTimeout = 75 * time.Millisecond
)

// Check turns the state of other gates and the cluster into events, and returns when it is due
// again. A host that is lost or hung does not close its connections, so nothing else would end the
// attempts there. The loop that calls it is the watcher, which never waits for another gate.
func (g *Gate) Check(now time.Time) time.Duration {
	urgent := false
	for _, p := range g.pools {
		urgent = p.refresh(now) || urgent
	}
	for _, r := range g.cfg.Routes {
		if r.Fallback == nil {
			continue
		}
		if p := g.cfg.Cluster.Primary(r.Group); p.Silent {
			g.gates.Watch(p.Node, 0)
		}
		urgent = true
	}
	for _, server := range g.cfg.Attempts.Servers() {
		running := g.cfg.Attempts.At(server)
		count := g.cfg.Attempts.Count(server)
		if server.Node != "" {
			g.checkGate(server.Node, running, now)
			if count.Leased > 0 {
				g.checkPrimary(server, running, now)
			}
		}
		if p := g.pools[server.Group]; p != nil && count.Balanced > 0 {
			urgent = true
			g.checkMember(p, server, running, now)
		}
	}
	if urgent {
		return fastWatch
	}
	return slowWatch
}

// raiseIfWaited applies an event to the attempts that have waited for another gate for at least d.
func (g *Gate) raiseIfWaited(running []*exchange.Attempt, now time.Time, d time.Duration, e exchange.Event) {
	for _, a := range running {
		if a.Waited(now, d) {
			a.Request.Owner.Handle(a, e)
		}
	}
}

// checkGate probes a gate at which attempts have stalled that neither a lease nor a race would end.
func (g *Gate) checkGate(node string, running []*exchange.Attempt, now time.Time) {
	mayLeave := func(a *exchange.Attempt) bool {
		return a.Kind() == attempts.Unleased || a.Kind() == attempts.Balanced && a.Request.Fallback != nil
	}
	if slices.ContainsFunc(running, func(a *exchange.Attempt) bool { return mayLeave(a) && a.Waited(now, stallTime) }) {
		g.gates.Watch(node, stallTime)
		if g.gates.Unreachable(node) {
			g.raiseIfWaited(running, now, stallTime, exchange.Event{
				Event:       attempts.Unreachable,
				Alternative: g.hasFallback(),
			})
		}
	}
}

// checkPrimary compares the leased attempts at another node with the group's current primary.
func (g *Gate) checkPrimary(server attempts.Server, running []*exchange.Attempt, now time.Time) {
	p := g.cfg.Cluster.Primary(server.Group)
	for _, a := range running {
		// A node that is granted the group again continues its paused responses, or cuts them
		// itself.
		if f := &a.Failover; a.Epoch >= p.Epoch || server.Node == p.Holder {
			// While there is no primary, the old one may have released its lease. What was known
			// still holds.
			f.Lost = p.Silent || f.Lost && p.Node == ""
		} else if a.Kind() == attempts.Leased {
			f.Replaced = cmp.Or(f.Replaced, now)
			if !f.Lost {
				a.Request.Owner.Handle(a, exchange.Event{Event: attempts.Replaced})
			}
			if a.Waited(now, stallTime) && (f.Lost || now.Sub(f.Replaced) >= handoverTime) {
				a.Request.Owner.Handle(a, exchange.Event{Event: attempts.Abandoned})
			}
		}
	}
	if p.Silent && p.Node == server.Node && g.primaryUnresponsive(p.Node) {
		g.raiseIfWaited(running, now, 0, exchange.Event{Event: attempts.Overdue, Alternative: g.hasFallback()})
	}
	if g.cfg.Stopping.Load() { // without its port, this gate gets no draining primary's request to move streams
		g.gates.Poll(server.Node, server.Group, protocol.MoveGrace, protocol.MoveGrace)
		if g.gates.Report(server.Node, server.Group).Draining {
			g.cfg.Attempts.Raise(server, g.cfg.DrainEvent(server.Group, protocol.DrainMove))
		}
	}
}

// hasFallback returns a function that reports whether a fallback target could take a request now.
func (g *Gate) hasFallback() func(*exchange.Exchange) bool {
	type query struct {
		fallback *exchange.Fallback
		url      bool
	}
	usable := map[query]bool{}
	return func(request *exchange.Exchange) bool {
		x := callOf(request)
		if x.Fallback == nil || x.fallback == nil {
			return false
		}
		q := query{x.Fallback, x.fallback.url.Load() && !x.Answered.Load()}
		if _, known := usable[q]; !known {
			_, usable[q] = g.fallbackTarget(&x.Policy, nil, q.url, true)
		}
		return usable[q]
	}
}

// checkMember acts on the report of a server with balanced attempts.
func (g *Gate) checkMember(p *pool, server attempts.Server, running []*exchange.Attempt, now time.Time) {
	silent := p.silent(server.Node)
	report := p.report(cmp.Or(server.Node, p.cfg.Node))
	if server.Node != "" {
		p.pollRunning(server.Node, running, now)
	}
	for _, a := range running {
		checkRace(a, silent || report.Stalled || !report.Accepting)
	}
	if !silent && !report.Stalled && !report.Draining {
		return
	}
	others := slices.DeleteFunc(p.servers(), func(s balance.Server) bool { return p.silent(s.Node) || s.Stalled })
	switch {
	case len(others) == 0:
	case silent && p.confirmSilence(server.Node, others):
		g.race(running, now, attempts.Silent, p.lost(server.Node), p.hasRoom(others))
	case !silent && report.Stalled:
		g.race(running, now, attempts.Stalled, true, true)
	case !silent:
		g.cfg.Attempts.Raise(server, exchange.Event{
			Event:       attempts.Withdrawing,
			CanContinue: p.canContinue(report, others),
		})
	}
}

// race starts second attempts for the requests of this gate's clients. They queue for a place if
// mayWait is set, and otherwise need room.
func (g *Gate) race(running []*exchange.Attempt, now time.Time, why attempts.Event, mayWait, room bool) {
	e := exchange.Event{Event: why, Alternative: func(request *exchange.Exchange) bool {
		x := callOf(request)
		return x != nil && (mayWait || room) && (why != attempts.Stalled || x.allowance().MayRaceStall(now))
	}}
	for _, a := range running {
		if !a.Waited(now, silenceTime) || a.Request.Owner.Handle(a, e) != attempts.Race {
			continue
		}
		if r := newSecondAttempt(a, g.cfg.Node, now, exchange.Causes[why], mayWait); r != nil {
			g.background.Go(func() { r.run(g) })
		}
	}
}
