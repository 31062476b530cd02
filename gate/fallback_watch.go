// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// overduePoll is how often a group with a fallback is checked for an overdue renewal.
	overduePoll = 20 * time.Millisecond
	// overdueProbeTimeout is how long the gate of an overdue primary has to respond before its requests move.
	// The probe tells a lost host from a lost Raft leader, which delays renewals too.
	overdueProbeTimeout = 75 * time.Millisecond
)

var errUnresponsive = errors.New("the server's host stopped responding")

// watchFallbacks moves requests that may fall back away from hosts that are lost or hung, until ctx ends.
// Such a host does not close its connections.
func (g *Gate) watchFallbacks(ctx context.Context) {
	var wait sync.WaitGroup
	defer wait.Wait()
	groups, standbys := map[string]bool{}, false
	for _, r := range g.cfg.allRoutes() {
		standbys = standbys || r.Standbys
		if r.Fallback != nil && !groups[r.Group] {
			groups[r.Group] = true
			wait.Go(func() { every(ctx, overduePoll, func() { g.leaveOverduePrimary(ctx, r.Group) }) })
		}
	}
	if standbys || len(groups)+len(g.pools) > 0 {
		every(ctx, followed, func() { g.leaveHungStandbys(ctx) })
	}
}

func every(ctx context.Context, interval time.Duration, do func()) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			do()
		}
	}
}

// leaveOverduePrimary cancels the attempts at an overdue primary that does not respond, if a fallback target
// can take them over.
func (g *Gate) leaveOverduePrimary(ctx context.Context, group string) {
	p := g.cfg.Cluster.Primary(group)
	if !p.Silent || g.probeWithin(ctx, p.Node, overdueProbeTimeout) == nil {
		return
	}
	type query struct {
		fallback *Fallback
		url      bool
	}
	usable := map[query]bool{}
	for x, r := range g.waitingAtPeers(0) {
		if x.Group != group || x.Fallback == nil || x.fallback == nil || r.node != p.Node || r.epoch == 0 || !r.retryable || !x.body.again() {
			continue
		}
		q := query{x.Fallback, r.url && !x.answered.Load()}
		if _, known := usable[q]; !known {
			_, usable[q] = g.fallbackTarget(&x.Route, fallbackState{url: q.url}, true)
		}
		if usable[q] {
			g.cancelAt(x, r.target, true)
		}
	}
}

// leaveHungStandbys cancels the attempts at standbys that do not respond. No lease would end them.
func (g *Gate) leaveHungStandbys(ctx context.Context) {
	alive := map[string]bool{}
	for x, r := range g.waitingAtPeers(followed) {
		if r.epoch != 0 && !r.balanced && (!x.mayDetach || r.replaced.IsZero()) {
			continue
		}
		if _, known := alive[r.node]; !known {
			alive[r.node] = g.knocks.ask(ctx, r.node, g.probePeer) == nil
		}
		if !alive[r.node] {
			g.cancelAt(x, r.target, false)
		}
	}
}

// waitingAtPeers returns the requests that may run without a lease and have waited for another gate for at least d.
func (g *Gate) waitingAtPeers(d time.Duration) map[*exchange]remote {
	waiting, now := map[*exchange]remote{}, time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	for x, r := range g.remote {
		if since := x.since.Load(); (x.fallback != nil || x.Standbys) && since != 0 && now.Sub(time.Unix(0, since)) >= d {
			waiting[x] = r
		}
	}
	return waiting
}

// cancelAt cancels a request's attempt if it is still at t. With onlyIfMovable, it spares a response
// that has begun and cannot be resumed: the host may yet recover.
func (g *Gate) cancelAt(x *exchange, t target, onlyIfMovable bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	movable := x.survivesCut()
	if g.remote[x].target == t && (movable || !onlyIfMovable) {
		x.cancel(errUnresponsive)
	}
}
