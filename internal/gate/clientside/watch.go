// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"cmp"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

const (
	// fastWatch is the watcher's interval while a request may have another server to go to.
	fastWatch = 20 * time.Millisecond
	// slowWatch is its interval at other times.
	slowWatch = 250 * time.Millisecond
	// longWait is how long an attempt must have waited for another gate before that gate is
	// suspected.
	longWait = time.Second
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
	interval := slowWatch
	for _, pool := range g.pools {
		active := pool.Refresh(now)
		if active {
			interval = fastWatch
		}
	}

	// On a route with a fallback, probe an overdue primary. primaryUnresponsive reads the result.
	for _, route := range g.cfg.Routes {
		if route.Fallback == nil {
			continue
		}
		interval = fastWatch
		if primary := g.cfg.Cluster.Primary(route.Group); primary.Silent {
			g.gates.Watch(primary.Node, 0)
		}
	}

	// Check each server at which attempts are running.
	for _, server := range g.cfg.Attempts.Servers() {
		running := g.cfg.Attempts.At(server)
		count := g.cfg.Attempts.Count(server)
		remote := server.Node != ""
		if remote {
			g.checkGate(server.Node, running, now)
		}
		if remote && count.Leased > 0 {
			g.checkPrimary(server, running, now)
		}
		if pool := g.pools[server.Group]; pool != nil && count.Balanced > 0 {
			interval = fastWatch
			g.checkMember(pool, server, running, now)
		}
	}
	return interval
}

// raiseIfWaited applies an event to the attempts that have waited for their server for at least
// minWait.
func raiseIfWaited(running []*exchange.Attempt, now time.Time, minWait time.Duration, event exchange.Event) {
	for _, attempt := range running {
		if attempt.Waited(now, minWait) {
			attempt.Request.Owner.Handle(attempt, event)
		}
	}
}

// checkGate probes another gate if an attempt that depends on the probe has waited long for it. It
// raises Unreachable if the probe has failed.
func (g *Gate) checkGate(node string, running []*exchange.Attempt, now time.Time) {
	anyWaitsLong := slices.ContainsFunc(running, func(attempt *exchange.Attempt) bool {
		return dependsOnProbe(attempt) && attempt.Waited(now, longWait)
	})
	if !anyWaitsLong {
		return
	}
	g.gates.Watch(node, longWait)
	if g.gates.Unreachable(node) {
		event := exchange.Event{Event: attempts.Unreachable, Alternative: g.fallbackCheck()}
		raiseIfWaited(running, now, longWait, event)
	}
}

// dependsOnProbe reports whether a failed probe may be the only way for an attempt to leave a lost
// server. A leased attempt leaves when its primary is replaced. A balanced one leaves by a race,
// but a race cannot lead to a fallback target.
func dependsOnProbe(attempt *exchange.Attempt) bool {
	switch attempt.Kind() {
	case attempts.Unleased:
		return true
	case attempts.Balanced:
		return attempt.Request.Fallback != nil
	default:
		return false
	}
}

// checkPrimary raises the events for attempts at another node that was the primary when they began.
// It may since have been replaced, become overdue, or begun to drain.
func (g *Gate) checkPrimary(server attempts.Server, running []*exchange.Attempt, now time.Time) {
	primary := g.cfg.Cluster.Primary(server.Group)
	for _, attempt := range running {
		// A newer epoch at the same node is no replacement: that node continues its paused
		// responses, or cuts them itself. That still holds when it has released that epoch too, as
		// in its next reload.
		if server.Node == primary.Holder {
			attempt.Failover.Regranted = max(attempt.Failover.Regranted, primary.Epoch)
		}
		if replaced := max(attempt.Epoch, attempt.Failover.Regranted) < primary.Epoch; replaced {
			checkReplaced(attempt, now)
			continue
		}
		// Remember whether the primary was silent before it is replaced: see checkReplaced. While
		// the group has no primary, keep what was last seen.
		stillLost := attempt.Failover.Lost && primary.Node == ""
		attempt.Failover.Lost = primary.Silent || stillLost
	}

	// Requests that have a fallback leave an overdue primary before it is replaced.
	if primary.Silent && primary.Node == server.Node && g.primaryUnresponsive(primary.Node) {
		event := exchange.Event{Event: attempts.Overdue, Alternative: g.fallbackCheck()}
		raiseIfWaited(running, now, 0, event)
	}

	// A draining primary cannot ask a stopping gate to move its streams, because the gate's port is
	// closed. So the gate polls for the drain.
	if g.cfg.Stopping.Load() {
		g.gates.Poll(server.Node, server.Group, protocol.MoveGrace, protocol.MoveGrace)
		if g.gates.Report(server.Node, server.Group).Draining {
			g.cfg.Attempts.Raise(server, g.cfg.DrainEvent(server.Group, protocol.DrainMove))
		}
	}
}

// checkReplaced raises Abandoned for a leased attempt at a primary that has been replaced.
func checkReplaced(attempt *exchange.Attempt, now time.Time) {
	if attempt.Kind() != attempts.Leased {
		return
	}
	failover := &attempt.Failover
	if failover.Replaced.IsZero() {
		failover.Replaced = now
	}

	// Stop waiting for a primary that was lost, or that has had enough time to send the rest.
	nothingExpected := failover.Lost || now.Sub(failover.Replaced) >= handoverTime
	if nothingExpected && attempt.Waited(now, longWait) {
		attempt.Request.Owner.Handle(attempt, exchange.Event{Event: attempts.Abandoned})
	}
}

// fallbackCheck returns a function that reports whether a fallback target could take a request now.
// The function caches its answers, because an event asks about many similar requests.
func (g *Gate) fallbackCheck() func(*exchange.Exchange) bool {
	type cacheKey struct {
		fallback   *exchange.Fallback
		urlAllowed bool
	}
	cache := map[cacheKey]bool{}

	return func(request *exchange.Exchange) bool {
		call := callOf(request)
		if call.Fallback == nil || !call.needsNoLease() {
			return false
		}
		urlAllowed := call.alternatives.urlAllowed.Load() && !call.Answered.Load()
		key := cacheKey{fallback: call.Fallback, urlAllowed: urlAllowed}
		usable, cached := cache[key]
		if !cached {
			usable = g.hasFallback(&call.Policy, urlAllowed)
			cache[key] = usable
		}
		return usable
	}
}

// checkMember acts on the report of a server with balanced attempts. It races them if the server is
// silent or stalled or passes them over, and moves them if it is draining.
func (g *Gate) checkMember(members *pool.Pool, server attempts.Server, running []*exchange.Attempt, now time.Time) {
	silent := members.Silent(server.Node)
	node := cmp.Or(server.Node, g.cfg.Node)
	if server.Node == "" && g.cfg.Cluster.Following() {
		node += protocol.SuccessorSuffix // after a reload, only the next process knows how the server is
	}
	report := members.Report(node)
	if node != g.cfg.Node {
		members.PollRunning(node, running, now)
	}

	// End the races that are no longer needed.
	inTrouble := silent || report.Stalled || report.Wrong || !report.Accepting ||
		g.cfg.Peers.HasSilentConnection(server.Node)
	for _, attempt := range running {
		endNeedlessRace(attempt, inTrouble || report.Overtaken.Has(attempt.Request.ID))
	}

	// An attempt leaves only for a server that works.
	if !silent && !report.Stalled && !report.Draining && report.Overtaken == "" {
		return
	}
	others := members.Working()
	if len(others) == 0 {
		return
	}

	switch {
	case silent:
		// While the gate is only late, hedges take only free slots. Once it is lost, they
		// may queue.
		if members.ConfirmSilence(server.Node, others) {
			g.race(running, now, attempts.Silent, raceTerms{
				minWait:     pool.SilenceTime,
				mayWait:     members.GateLost(server.Node),
				hasRoom:     members.HasRoom(others),
				canContinue: members.CanContinue(report, others),
			})
		}
	case report.Stalled:
		g.raceStalled(members, running, now, report, others)
	case report.Draining:
		leaveDraining(members, running, report, others)
	default:
		g.raceOvertaken(members, running, now, balance.Server{Node: node, Report: report}, others)
	}
}

// leaveDraining moves the requests off a draining server that can continue on one of others.
func leaveDraining(members *pool.Pool, running []*exchange.Attempt, report balance.Report, others []balance.Server) {
	event := exchange.Event{Event: attempts.Withdrawing, CanContinue: members.CanContinue(report, others)}
	for _, attempt := range running {
		attempt.Request.Owner.Handle(attempt, event)
	}
}

// raceTerms says which requests get hedges, and how those can get a slot in the pool.
type raceTerms struct {
	// minWait is how long the first attempt must have waited.
	minWait time.Duration
	// stays reports whether an attempt gets none. It may be nil.
	stays func(*exchange.Attempt) bool
	// mayWait is set if they may queue for a slot.
	mayWait bool
	// hasRoom is set if a slot is free now.
	hasRoom bool
	// canContinue is the result of pool.Pool.CanContinue. It is needed only with mayWait.
	canContinue func(request *exchange.Exchange, model routing.Served) bool
}

// race starts hedges for those requests of this gate's clients that wait for a server. why
// is attempts.Silent or attempts.Stalled.
func (g *Gate) race(running []*exchange.Attempt, now time.Time, why attempts.Event, terms raceTerms) {
	canGetSlot := terms.mayWait || terms.hasRoom

	// Handle only decides that an attempt should be raced. The race starts here.
	for _, attempt := range running {
		if !attempt.Waited(now, terms.minWait) {
			continue
		}
		call := callOf(attempt.Request) // it is nil if the request is another gate's
		mayRace := call != nil && canGetSlot && (terms.stays == nil || !terms.stays(attempt))
		if mayRace && why == attempts.Stalled && call.isRacedBy(attempt) {
			call.escape(attempt, exchange.ErrStalled, terms) // it must not stall one server after another
			continue
		}
		event := exchange.Event{Event: why, Alternative: func(*exchange.Exchange) bool { return mayRace }}
		action := attempt.Request.Owner.Handle(attempt, event)
		mayEscape := action == attempts.Race || (mayRace && call.isRacedBy(attempt))
		if mayEscape && call.escape(attempt, exchange.Causes[why], terms) {
			continue
		}
		if action != attempts.Race {
			continue
		}
		if hedge := g.newHedge(attempt, now, exchange.Causes[why], terms.mayWait); hedge != nil {
			g.background.Go(func() { hedge.run(g) })
		}
	}
}
