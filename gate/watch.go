// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// The watcher runs at fastWatch while a request may have another server to go to.
	slowWatch, fastWatch = 250 * time.Millisecond, 20 * time.Millisecond
	// stallTime is how long an attempt must have waited for another gate before that gate is suspected.
	stallTime = time.Second
	// handoverTime is how long the responses of a primary that handed over in good order may take to arrive.
	handoverTime = 10 * time.Second
	// overdueProbeTimeout is how long the gate of an overdue primary has to respond before its requests move.
	// The probe tells a lost host from a lost Raft leader, which delays renewals too.
	overdueProbeTimeout = 75 * time.Millisecond
)

// watcher turns the state of servers, other gates and the cluster into events. A host that is lost or
// hung does not close its connections, so nothing else would end the attempts there. The watcher never
// waits for another gate.
type watcher struct {
	g *Gate
	// fallbackGroups are the groups that have a route with a fallback.
	fallbackGroups []string
	rivals         sync.WaitGroup
}

func newWatcher(g *Gate) *watcher {
	w := &watcher{g: g}
	for _, r := range g.cfg.allRoutes() {
		if r.Fallback != nil && !slices.Contains(w.fallbackGroups, r.Group) {
			w.fallbackGroups = append(w.fallbackGroups, r.Group)
		}
	}
	return w
}

func (w *watcher) run(ctx context.Context) {
	defer w.rivals.Wait()
	for pause := fastWatch; retry.Sleep(ctx, pause) == nil; {
		pause = slowWatch
		if balancing := w.check(time.Now()); balancing || len(w.fallbackGroups) > 0 {
			pause = fastWatch
		}
	}
}

// check is one round. It reports whether this gate is using a pool.
func (w *watcher) check(now time.Time) (balancing bool) {
	g := w.g
	for _, p := range g.pools {
		balancing = p.refresh(now) || balancing
	}
	for _, group := range w.fallbackGroups {
		if p := g.cfg.Cluster.Primary(group); p.Silent {
			g.gates.Watch(p.Node, 0)
		}
	}
	for _, server := range g.attempts.Servers() {
		running, count := g.attempts.At(server), g.attempts.Count(server)
		if server.Node == "" {
			g.local[server.Group].check(running, now)
		} else if w.checkGate(server.Node, running, now); count.Leased > 0 {
			w.checkPrimary(server, running, now)
		}
		if p := g.pools[server.Group]; p != nil && count.Balanced > 0 {
			balancing = true
			w.checkMember(p, server, running, now)
		}
	}
	return balancing
}

// raiseIfWaited applies an event to the attempts that have waited for another gate for at least d.
func (w *watcher) raiseIfWaited(running []*liveAttempt, now time.Time, d time.Duration, e event) {
	for _, a := range running {
		if a.Waited(now, d) {
			w.g.attempts.apply(a, e)
		}
	}
}

// checkGate probes a gate at which attempts have stalled that neither a lease nor a race would end.
func (w *watcher) checkGate(node string, running []*liveAttempt, now time.Time) {
	mayLeave := func(a *liveAttempt) bool {
		return a.Kind() == attempts.Unleased || a.Kind() == attempts.Balanced && a.Request.Fallback != nil
	}
	if slices.ContainsFunc(running, func(a *liveAttempt) bool { return mayLeave(a) && a.Waited(now, stallTime) }) {
		if w.g.gates.Watch(node, stallTime); w.g.gates.Unreachable(node) {
			w.raiseIfWaited(running, now, stallTime, event{Event: attempts.Unreachable, alternative: w.hasFallback()})
		}
	}
}

// checkPrimary compares the leased attempts at another node with the group's current primary.
func (w *watcher) checkPrimary(server attempts.Server, running []*liveAttempt, now time.Time) {
	g := w.g
	p := g.cfg.Cluster.Primary(server.Group)
	for _, a := range running {
		// A node that is granted the group again continues its paused responses, or cuts them itself.
		if f := &a.Failover; a.Epoch >= p.Epoch || server.Node == p.Holder {
			// While there is no primary, the old one may have released its lease. What was known still holds.
			f.Lost = p.Silent || f.Lost && p.Node == ""
		} else if a.Kind() == attempts.Leased {
			if f.Replaced = cmp.Or(f.Replaced, now); !f.Lost {
				g.attempts.apply(a, event{Event: attempts.Replaced})
			}
			if a.Waited(now, stallTime) && (f.Lost || now.Sub(f.Replaced) >= handoverTime) {
				g.attempts.apply(a, event{Event: attempts.Abandoned})
			}
		}
	}
	if p.Silent && p.Node == server.Node && g.primaryUnresponsive(p.Node) {
		w.raiseIfWaited(running, now, 0, event{Event: attempts.Overdue, alternative: w.hasFallback()})
	}
	if g.retiring.Load() || g.ending.Load() { // without its port, this gate gets no draining primary's request to move streams
		g.gates.Poll(server.Node, server.Group, moveGrace, moveGrace)
		if g.gates.Report(server.Node, server.Group).Draining {
			g.attempts.raise(server, g.drainEvent(server.Group, drainMove))
		}
	}
}

// hasFallback returns a function that reports whether a fallback target could take a request now.
func (w *watcher) hasFallback() func(*exchange) bool {
	type query struct {
		fallback *Fallback
		url      bool
	}
	usable := map[query]bool{}
	return func(x *exchange) bool {
		if x.Fallback == nil || x.fallback == nil {
			return false
		}
		q := query{x.Fallback, x.fallback.url.Load() && !x.answered.Load()}
		if _, known := usable[q]; !known {
			_, usable[q] = w.g.fallbackTarget(&x.Route, nil, q.url, true)
		}
		return usable[q]
	}
}

// checkMember acts on the report of a server with balanced attempts.
func (w *watcher) checkMember(p *pool, server attempts.Server, running []*liveAttempt, now time.Time) {
	silent, report := p.silent(server.Node), p.report(cmp.Or(server.Node, p.cfg.Node))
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
		w.race(running, now, attempts.Silent, p.lost(server.Node), p.hasRoom(others))
	case !silent && report.Stalled:
		w.race(running, now, attempts.Stalled, true, true)
	case !silent:
		w.g.attempts.raise(server, event{Event: attempts.Withdrawing, canContinue: p.canContinue(report, others)})
	}
}

// race starts second attempts for the requests of this gate's clients. They queue for a place if mayWait is set, and otherwise need room.
func (w *watcher) race(running []*liveAttempt, now time.Time, why attempts.Event, mayWait, room bool) {
	e := event{Event: why, alternative: func(x *exchange) bool {
		return !x.peer && (mayWait || room) && (why != attempts.Stalled || x.allowance().MayRaceStall(now))
	}}
	for _, a := range running {
		if !a.Waited(now, silenceTime) || w.g.attempts.apply(a, e) != attempts.Race {
			continue
		}
		if r := newRival(a, w.g.cfg.Node, now, causes[why], mayWait); r != nil {
			w.rivals.Go(func() { r.run(w.g) })
		}
	}
}

// every calls do at an interval until ctx ends.
func every(ctx context.Context, interval time.Duration, do func()) {
	for retry.Sleep(ctx, interval) == nil {
		do()
	}
}
